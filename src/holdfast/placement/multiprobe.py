"""Multi-probe consistent hashing (Appleton and O'Reilly, 2015): a hash ring with only one point for each node.

Each key is hashed to several positions on the ring, called probes. From each probe, measure the distance to the next
node's point. The key belongs to the node with the shortest distance.

Probe i, counted from 0, is at ``mix(hash + i * 0x9E3779B97F4A7C15)``, where ``hash`` is the key's hash and ``mix`` is
the finalizer of SplitMix64. A node's point is at ``mix(XXH64(name))``.

If two distances are equal, the earlier probe wins. If two nodes have the same point, the name that sorts first wins.
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping
from heapq import heapify, heapreplace
from typing import ClassVar, cast, override

from ._kernel import Finder, Ring, Table, mix, native, xxh64
from .base import Placement, SlotChange
from .hashing import DEFAULT_HASH, GOLDEN, MASK, check_whole
from .node import Node

MAX_PROBES = 1000

type Point = tuple[int, str, int]
"""A position on the ring, and the name and the slot of the node that it belongs to."""


class ProbePoints:
    """Finds the node for the hash of a key by multi-probe consistent hashing."""

    __slots__ = ("_places", "_probes", "_slots", "points")

    def __init__(self, points: list[Point], probes: int) -> None:
        self.points = points
        self._probes = [index * GOLDEN & MASK for index in range(probes)]
        self._places = [point for point, _, _ in points]
        self._slots = [slot for _, _, slot in points]
        # A ring has no end, so the first point comes again after the last one.
        self._places.append(self._places[0] + MASK + 1)
        self._slots.append(self._slots[0])

    def find(self, key_hash: int) -> int:
        places = self._places
        nearest = MASK + 1
        found = 0
        for step in self._probes:
            probe = mix((key_hash + step) & MASK)
            index = bisect_left(places, probe)
            if places[index] - probe < nearest:
                nearest = places[index] - probe
                found = index
        return self._slots[found]

    def native(self) -> Finder | None:
        names: list[str | None] = [None] * (max(self._slots) + 1)
        for _, name, slot in self.points:
            names[slot] = name
        ring = Ring((point for point, _, _ in self.points), self._slots[:-1], names)
        return native("nearest", ring, len(self._probes))

    def walk(self, key_hash: int) -> Iterator[int]:
        """Yield all slots in the key's order, best first."""
        points = self._places
        size = len(self.points)
        # A heap of (distance, probe number, index of the node), for the node that comes soonest after any probe.
        nearest: list[tuple[int, int, int]] = []
        for number, step in enumerate(self._probes):
            probe = mix((key_hash + step) & MASK)
            index = bisect_left(points, probe)
            nearest.append((points[index] - probe, number, index % size))
        heapify(nearest)
        seen: set[int] = set()
        while len(seen) < size:
            distance, number, index = nearest[0]
            if index not in seen:
                seen.add(index)
                yield self._slots[index]
            heapreplace(nearest, (distance + points[index + 1] - points[index], number, (index + 1) % size))


class MultiProbe(Placement):
    """Assigns keys to nodes by multi-probe consistent hashing, which is suited for thousands of nodes.

    It needs little memory, and adding or removing a node is fast. No node gets much more than the mean
    share, but some get far less. Each lookup makes ``probes`` searches. Weights are not supported.
    """

    algorithm: ClassVar[str] = "multiprobe"
    weighted: ClassVar[bool] = False
    options: ClassVar[tuple[str, ...]] = ("probes",)

    def __init__(
        self, nodes: Iterable[str] | Mapping[str, float | Node] = (), *, probes: int = 21, hash: str = DEFAULT_HASH
    ) -> None:
        hint = "it is how many positions on the hash ring are tried for each key"
        check_whole("probes", probes, 1, MAX_PROBES, hint=hint)
        self._probes = probes
        super().__init__(nodes, hash=hash)

    @property
    def probes(self) -> int:
        """The number of positions on the hash ring that a lookup tries for each key. A higher number spreads the keys
        more evenly, but makes lookups slower.
        """
        return self._probes

    @override
    def _finder(self, names: tuple[str | None, ...], nodes: Mapping[str, Node]) -> Finder:
        points = sorted(_point(name, slot) for slot, name in enumerate(names) if name is not None)
        return ProbePoints(points, self._probes)

    @override
    def _part_of(self, table: Table, names: tuple[str | None, ...], nodes: Mapping[str, Node]) -> Table:
        return self._state_of(names, nodes, self._finder(names, nodes))

    @override
    def _next(self, names: tuple[str | None, ...], nodes: Mapping[str, Node], old: Table, change: SlotChange) -> Finder:
        points = cast(ProbePoints, old.finder).points.copy()
        point = _point(change.name, change.slot)
        index = bisect_left(points, point)
        if change.old is None:
            points.insert(index, point)
        elif change.new is None:
            del points[index]
        return ProbePoints(points, self._probes)


def _point(name: str, slot: int) -> Point:
    return mix(xxh64(name.encode(), 0)), name, slot
