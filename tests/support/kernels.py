"""The two kernels of placement, in C and in Python, and small rings for their tests."""

import importlib.util
import random
from array import array
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import pytest

from holdfast import placement
from holdfast.errors import Misuse
from holdfast.placement import _kernel

SOURCE = Path(placement.__file__).with_name("_kernel.py")


def in_python() -> Any:
    """The kernel in Python, whichever is in use."""
    spec = importlib.util.spec_from_file_location("holdfast.placement._kernel_in_python", SOURCE)
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


PY: Any = in_python()
C: Any = _kernel
needs_c = pytest.mark.skipif(_kernel.NAME != "c", reason="the kernel in C was not built here")
each_kernel = pytest.mark.parametrize("kernel", [pytest.param(C, marks=needs_c, id="c"), pytest.param(PY, id="python")])


def lookup(kernel: Any, finder: Any, names: tuple[str | None, ...], hasher: Any = None) -> Any:
    """As bare as a placement gets."""

    class Bare(kernel.Lookup):  # type: ignore[misc, name-defined]
        def _first_but(self, key: object, exclude: Iterable[str]) -> tuple[object, ...]:
            return "first but", key, exclude

        def _refuse_empty(self) -> Exception:
            return Misuse("there are no nodes")

    kernel.own_methods(Bare)
    made = Bare()
    made._table = kernel.Table(finder, names, hasher, "state")
    return made


def names_of(count: int) -> tuple[str, ...]:
    return tuple(f"cache-{slot}.example" for slot in range(count))


def ring_of(kernel: Any, names: tuple[str | None, ...], points: int = 40) -> Any:
    where, owners = array("Q"), array("I")
    for slot, name in enumerate(names):
        if name is not None:
            where += kernel.points_of(name.encode(), 0, points)
            owners += array("I", [slot]) * points
    return kernel.Ring(where, owners, names)


def both(count: int = 50, hasher: Any = None) -> tuple[Any, Any]:
    """The same ring of so many nodes under either kernel."""
    names = names_of(count)
    compiled, python = (lookup(kernel, ring_of(kernel, names), names, hasher) for kernel in (C, PY))
    return compiled, python


def outcome(ask: Callable[[], Any]) -> tuple[object, ...]:
    """What came back; of an error its type, and its words where they are ours."""
    try:
        answer = ask()
    except Misuse as error:
        return Misuse, str(error)
    except Exception as error:
        return (type(error),)
    return "answer", list(answer) if isinstance(answer, memoryview) else answer


def many_keys(count: int) -> list[Any]:
    chance = random.Random(7)
    words = [str(path) for path in Path(random.__file__).parent.glob("*/*")][:2000]
    kinds: list[Callable[[int], Any]] = [
        lambda index: f"user:{index}",
        lambda index: f"{chance.choice(words)}#{index}",
        lambda index: f"clé-{index}".encode(),
        lambda index: chance.getrandbits(64) - 2**63,
        lambda index: f"{index}" * (index % 40),
    ]
    return [chance.choice(kinds)(index) for index in range(count)]


class Third:
    """A finder in Python."""

    def find(self, place: int) -> int:
        return place % 3
