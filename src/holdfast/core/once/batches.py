"""Values at the same place in a call's arguments, such as the prices of all lines of an order.

Arguments are read batch by batch. So a class is examined once for all its instances, and the loop over a field's values
does little else than convert them. A single value is a batch of one.
"""

import itertools
from collections.abc import Iterable, Iterator, Sequence
from decimal import Decimal
from types import NoneType
from typing import Any

type Enclosing = tuple[int, ...]
"""The ids of the containers and objects around a value, from the outside in."""

_SCALAR_TYPES = frozenset((str, int, float, bool, NoneType, Decimal))


class Scalar:
    """Stands for the class of strings, numbers and None, which have no parts and may be mixed in a run."""


class BackReference:
    """Stands for the class of a value that encloses itself. An excluded field may refer back to its parent."""


def runs(values: list[Any], enclosing: list[Enclosing]) -> Iterator[tuple[type, slice]]:
    """Yield each run of neighbouring values that have the same class, as that class and a slice."""
    if _SCALAR_TYPES.issuperset(map(type, values)):
        yield Scalar, slice(None)
        return
    kinds = [
        Scalar if type(value) in _SCALAR_TYPES else BackReference if id(value) in ids else value.__class__
        for value, ids in zip(values, enclosing, strict=True)
    ]
    start = 0
    for kind, run in itertools.groupby(kinds):
        stop = start + len(list(run))
        yield kind, slice(start, stop)
        start = stop


def inside(values: list[Any], enclosing: list[Enclosing]) -> list[Enclosing]:
    """Return what encloses the parts of each value."""
    return [(*ids, id(value)) for value, ids in zip(values, enclosing, strict=True)]


def field_values(objects: list[Any], name: str) -> list[Any]:
    return [getattr(parent, name, None) for parent in objects]


def flattened[T](groups: Iterable[Iterable[T]]) -> list[T]:
    return list(itertools.chain.from_iterable(groups))


def for_each_part[T](shared: list[T], groups: Sequence[Sequence[object]]) -> list[T]:
    """Repeat what the parts of each group share, so that it lines up with the `flattened` groups."""
    return flattened(map(itertools.repeat, shared, map(len, groups), strict=True))


def regrouped(texts: list[str], groups: Sequence[Sequence[object]]) -> list[list[str]]:
    """Split the texts of the `flattened` groups into a list for each group."""
    bounds = itertools.accumulate(map(len, groups), initial=0)
    return [texts[start:stop] for start, stop in itertools.pairwise(bounds)]
