"""Describes all that can be reached from an object, suspended coroutines too, so that equal states are recognised.

A new field of the product is included by itself. Only what is listed here is left out.
"""

import enum
import functools
import gc
import types
import weakref
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from holdfast._insides.threads_and_tasks import ThreadOrTask
from holdfast.core.contention.local_queue import LocalQueues
from holdfast.core.renewal.pacer import Pacer
from holdfast.core.renewal.schedule import RenewalSchedule
from holdfast.core.session import Parts

IGNORED = frozenset(
    # These never change here.
    {"__weakref__", "__dict__", "_effect_handlers", "_receivers", "engine", "_engine", "held_leases"}
    | {"why", "renewal_error"}  # texts for messages
    | {"_numbers", "_answered_number"}  # counters that break ties, or matter only among dozens of requests
    | {"_shares"}  # addresses in memory
)

_COMMON = frozenset({str, int, float, bool, bytes, type(None)})
_PLAIN = (enum.Enum, type, types.EllipsisType, types.BuiltinFunctionType)

_PARTS: dict[type, Callable[[Any], Iterable[object]]] = {
    dict: lambda value: [part for item in value.items() for part in item],
    OrderedDict: lambda value: [part for item in value.items() for part in item],
    Parts: lambda value: [part for item in value.items() for part in item],
    LocalQueues: lambda value: [*value.values(), *vars(value).values()],
    set: lambda value: sorted(value, key=_order),
    list: iter,
    deque: iter,
    # The referents are the local variables and the stack of values, which has the coroutine that is awaited.
    types.CoroutineType: lambda value: [value.cr_frame and value.cr_frame.f_lasti, *gc.get_referents(value)],
    types.GeneratorType: lambda value: [value.gi_frame and value.gi_frame.f_lasti, *gc.get_referents(value)],
    types.FrameType: lambda value: (),
    types.FunctionType: lambda value: [value.__code__, *(value.__closure__ or ())],
    types.CodeType: lambda value: [value.co_qualname, value.co_firstlineno],
    types.MethodType: lambda value: [value.__func__, value.__self__],
    weakref.ReferenceType: lambda value: [value()],
    ThreadOrTask: lambda value: (),
    Pacer: lambda value: [list(value._slots), value._waiting, value._is_held_back, value._is_closed],
    RenewalSchedule: lambda value: [(at, claims) for at, _, claims in sorted(value._heap)],
}


def _order(value: Any) -> str:
    """Sort the members of a set. A wrong order only keeps equal states apart."""
    claims = getattr(value, "claims", [value])
    return repr([value if isinstance(value, str) else getattr(one, "claim", None) for one in claims])


@functools.cache
def _parts_of(kind: Any) -> Callable[[Any], Iterable[object]] | None:
    if issubclass(kind, _PLAIN):
        return None
    if kind in _PARTS:
        return _PARTS[kind]
    if issubclass(kind, BaseException):
        return lambda value: ()
    if issubclass(kind, tuple):
        return iter
    if issubclass(kind, (dict, list, set)):
        raise TypeError(f"the contents of a {kind.__name__} would be overlooked: say what its parts are")
    if kind.__module__ == "itertools":
        return lambda value: [repr(value)]
    if kind.__module__ in ("builtins", "functools"):  # cells, iterators and partial functions
        return gc.get_referents
    slots = [name for base in kind.__mro__ for name in vars(base).get("__slots__", ()) if name not in IGNORED]
    return lambda value: [
        *[getattr(value, name, ...) for name in slots],
        *[part for name, part in getattr(value, "__dict__", {}).items() if name not in IGNORED],
    ]


def fingerprint(root: object, own: Mapping[type, Callable[[Any], Iterable[object]]] = {}) -> tuple[object, ...]:
    """Return a value that is equal for two objects only if they will behave alike. ``own`` adds to `_PARTS`."""
    found: list[object] = []
    numbers: dict[int, tuple[int, object]] = {}  # it keeps each object alive, so that no other gets its id

    def visit(values: Iterable[object]) -> None:
        for value in values:
            kind: Any = type(value)
            if kind in _COMMON or (parts := own.get(kind) or _parts_of(kind)) is None:
                found.append(value)
            elif id(value) in numbers:
                found.append((numbers[id(value)][0],))
            else:
                if not isinstance(value, tuple):
                    numbers[id(value)] = len(numbers), value
                found.append(kind)
                visit(parts(value))
                found.append(())

    visit([root])
    return tuple(found)
