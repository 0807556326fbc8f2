"""The order of a lobby's guests, and which of them get the next places. No I/O."""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Iterable, Iterator

from .lobby import Guest, Shape


class GuestList:
    """The guests that have no offer, the oldest first. Only the usher uses it."""

    def __init__(self) -> None:
        # Unlike a `dict`, these find their first key at once after many were removed.
        self._all: OrderedDict[Guest, None] = OrderedDict()
        self._by_shape: dict[Shape, OrderedDict[Guest, None]] = {}

    def __len__(self) -> int:
        return len(self._all)

    def __iter__(self) -> Iterator[Guest]:
        return iter(self._all)

    def add(self, guest: Guest) -> None:
        self._all[guest] = None
        self._by_shape.setdefault(guest.shape, OrderedDict())[guest] = None

    def discard(self, guest: Guest) -> None:
        if guest in self._all:
            del self._all[guest]
            alike = self._by_shape[guest.shape]
            del alike[guest]
            if not alike:
                del self._by_shape[guest.shape]

    def count(self, shape: Shape) -> int:
        return len(self._by_shape.get(shape, ()))

    def oldest(self, shape: Shape) -> Guest | None:
        return next(iter(self._by_shape.get(shape, ())), None)

    def without_place(self, places: Iterable[Shape]) -> Iterator[Guest]:
        """Yield the guests that would still wait if all ``places`` were admitted."""
        left = Counter(places)
        for guest in self._all:
            if left[guest.shape]:
                left[guest.shape] -= 1
            else:
                yield guest

    def newest(self, shape: Shape) -> Guest:
        return next(reversed(self._by_shape[shape]))
