"""Plants a bug by changing the source of one function."""

import inspect
import textwrap
from typing import Any

import pytest


def rewrite(patch: pytest.MonkeyPatch, owner: Any, name: str, right: str, wrong: str) -> None:
    function = getattr(owner, name)
    source = textwrap.dedent(inspect.getsource(function))
    assert source.count(right) == 1, f"{function.__qualname__} must contain {right!r} exactly once"
    defined: dict[str, Any] = {}
    # Outside its class, a function has no `super()` without arguments.
    source = source.replace("super()", f"super({function.__qualname__.partition('.')[0]}, self)")
    exec(source.replace(right, wrong), function.__globals__, defined)
    patch.setattr(owner, name, defined[name])
