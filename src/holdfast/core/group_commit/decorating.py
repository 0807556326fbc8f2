"""Reads the signature of a function that ``batched`` decorates, which is ``(lease, items, …)``."""

import inspect
from annotationlib import Format
from collections.abc import Callable
from functools import partial
from typing import Any

from ...errors import Misuse
from ..locks.templates import call_namer, parameters_in

_POSITIONAL = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)


class BatchFunction:
    """A decorated function. A call passes one item in place of its first two parameters."""

    def __init__(self, name: str, function: Callable[..., Any]) -> None:
        signature = inspect.signature(function, annotation_format=Format.FORWARDREF)
        parameters = [*signature.parameters.values()]
        leading = [parameter.name for parameter in parameters[:2] if parameter.kind in _POSITIONAL]
        _check_leading(name, f"{getattr(function, '__qualname__', function)}{signature}", leading)
        self._further = inspect.Signature(parameters[2:])
        item = inspect.Parameter(leading[1], inspect.Parameter.POSITIONAL_ONLY)
        self.signature_of_call = inspect.Signature([item, *parameters[2:]])
        self.namer = call_namer(name, partial(function, None, None))
        """Fills in the lock's name from the further arguments. It is None if the name has no placeholders."""

    def by_position(self, args: tuple[Any, ...], keywords: dict[str, Any]) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """Return a call's further arguments in one form, so that ``item="tea"`` shares a batch with ``"tea"``."""
        bound = self._further.bind(*args, **keywords)
        return bound.args, bound.kwargs


def _check_leading(name: str, title: str, leading: list[str]) -> None:
    if leading[:1] in (["self"], ["cls"]):  # the object would be taken for the item
        raise Misuse(
            f"batched() cannot decorate the method {title}: pass the bound method to call(), as in "
            "hf.batched(name).call(self.sell, order)"
        )
    if len(leading) < 2:
        raise Misuse(f"the function of a batch must take the lease and the items first, but it is {title}")
    if shared := [parameter for parameter in leading if parameter in parameters_in(name)]:
        raise Misuse(
            f"the lock name {name!r} cannot be filled from {shared[0]!r}, since a batch is formed after its lock is "
            f"acquired: give {title} a further parameter for the placeholder"
        )
