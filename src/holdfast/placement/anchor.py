"""Consistent hashing by AnchorHash, which allows any node to be removed (Mendelson et al., "AnchorHash: a
scalable consistent hash", 2020).

There are ``capacity`` buckets, often far more than there are nodes. Each node has one bucket. All
other buckets count as removed.

A key's hash selects a bucket. If that bucket is removed, the key is hashed again, over the buckets that were still in
use right after that removal. This repeats until the key reaches a bucket with a node.

So the order of removals is part of the state. A new node takes the bucket that was removed last.

As in the paper, the buckets in use form a list that starts in numerical order. When a bucket is removed, the list's
last entry takes its place. For example, removing bucket 1 from [0, 1, 2, 3] leaves [0, 3, 2].

These are the exact formulas. ``mix`` is the bit-mixing function of SplitMix64, and ``remaining`` is the list as it was
right after bucket b was removed:

    first bucket          mix(hash) % capacity
    if b is removed       remaining[mix(hash + (b + 1) * 0x9E3779B97F4A7C15) % len(remaining)]
"""

from array import array
from collections.abc import Iterable, Mapping
from typing import Any, ClassVar, cast, override

from ..errors import Misuse, shown
from ._kernel import Finder, Table, mix, native
from .base import Placement, SlotChange
from .hashing import DEFAULT_HASH, GOLDEN, MASK, check_whole, is_whole
from .node import Node

MAX_CAPACITY = 1 << 24


class AnchorBuckets:
    """Assigns hashes to numbered buckets by the algorithm AnchorHash."""

    __slots__ = ("_a", "_k", "_l", "_w", "removed")

    def __init__(self, capacity: int) -> None:
        # These one-letter names are those of the paper on AnchorHash.
        # For a removed bucket, how many were left in use after its removal. It is 0 for a bucket in use.
        self._a = array("I", bytes(4 * capacity))
        self._w = array("I", range(capacity))  # lists all buckets, with those in use before the removed ones
        self._l = array("I", self._w)  # each bucket's position in `_w`
        # For a removed bucket, the one that took its position in `_w`.
        self._k = array("I", self._w)
        self.removed = array("I")  # the buckets that have been removed, in the order of their removal

    def copy(self) -> AnchorBuckets:
        twin = object.__new__(AnchorBuckets)
        twin._a = self._a[:]
        twin._w = self._w[:]
        twin._l = self._l[:]
        twin._k = self._k[:]
        twin.removed = self.removed[:]
        return twin

    def remove(self, bucket: int) -> None:
        left = len(self._a) - len(self.removed) - 1
        self.removed.append(bucket)
        self._a[bucket] = left
        last = self._w[left]
        self._w[self._l[bucket]] = self._k[bucket] = last
        self._l[last] = self._l[bucket]

    def restore(self) -> None:
        """Undo the latest removal."""
        bucket = self.removed.pop()
        left = len(self._a) - len(self.removed) - 1
        self._a[bucket] = 0
        self._l[self._w[left]] = left
        self._w[self._l[bucket]] = self._k[bucket] = bucket

    def find(self, key_hash: int) -> int:
        a = self._a
        k = self._k
        bucket = mix(key_hash) % len(a)
        while left := a[bucket]:
            after = mix((key_hash + (bucket + 1) * GOLDEN) & MASK) % left
            while a[after] >= left:
                after = k[after]
            bucket = after
        return bucket

    def native(self) -> Finder | None:
        return native("anchor", self._a, self._k)


class Anchor(Placement):
    """Assigns keys evenly to up to ``capacity`` nodes by AnchorHash. Any node can be removed, and lookups are fast.

    Changing the capacity moves most keys. A high capacity makes lookups slower. The order in which nodes are added and
    removed matters. Weights are not supported.

    If keys are replicated across zones, adding or removing a node may move two replicas of a key. The alternative
    algorithm `Choose` moves only one.

    In `get_nodes`, each node after a key's first costs a pass over all nodes. With more than a few thousand nodes, or
    without the C extension, use `HashRing` for replicas.
    """

    algorithm: ClassVar[str] = "anchor"
    weighted: ClassVar[bool] = False
    ordered: ClassVar[bool] = True
    options: ClassVar[tuple[str, ...]] = ("capacity",)
    history: ClassVar[tuple[str, ...]] = ("slots", "removed")

    def __init__(
        self, nodes: Iterable[str] | Mapping[str, float | Node] = (), *, capacity: int = 1024, hash: str = DEFAULT_HASH
    ) -> None:
        check_whole("capacity", capacity, 1, MAX_CAPACITY)
        self._capacity = capacity
        super().__init__(nodes, hash=hash)

    @property
    def capacity(self) -> int:
        """The maximum number of nodes to which keys can be assigned."""
        return self._capacity

    @override
    def _finder(self, names: tuple[str | None, ...], nodes: Mapping[str, Node]) -> AnchorBuckets:
        if len(names) > self._capacity:
            raise Misuse(
                f"capacity={self._capacity} is too low for {len(names)} nodes: set it to the most nodes you "
                "will ever need, because changing it later moves most keys"
            )
        buckets = AnchorBuckets(self._capacity)
        for bucket in range(self._capacity - 1, len(names) - 1, -1):
            buckets.remove(bucket)
        return buckets

    @override
    def _next(self, names: tuple[str | None, ...], nodes: Mapping[str, Node], old: Table, change: SlotChange) -> Finder:
        buckets = cast(AnchorBuckets, old.finder).copy()
        if change.old is None:
            buckets.restore()
        elif change.new is None:
            buckets.remove(change.slot)
        return buckets

    @override
    def _slot_for(self, table: Table) -> int:
        if table.finder is None:
            return 0
        removed = cast(AnchorBuckets, table.finder).removed
        if not removed:
            raise Misuse(
                f"cannot add a node, because the limit capacity={self._capacity} is reached: create a new "
                "holdfast.placement.Anchor with a higher capacity; this moves most keys to other nodes"
            )
        return removed[-1]

    @override
    def _without(self, table: Table, slot: int) -> tuple[str | None, ...]:
        names = (*table.names[:slot], None, *table.names[slot + 1 :])
        return names[: self._used([*self._gone(table), slot], len(names))] if any(names) else ()

    @override
    def _history_data(self, table: Table) -> dict[str, Any]:
        return {**super()._history_data(table), "removed": self._gone(table)}

    @override
    def _restore(self, names: tuple[str | None, ...], nodes: dict[str, Node], removed: object = ()) -> None:
        slots: object = removed
        gone = list(cast(list[int], slots)) if isinstance(slots, list | tuple) else [-1]
        empty = [slot for slot, name in enumerate(names) if name is None]
        if not all(map(is_whole, gone)) or sorted(gone) != empty:
            raise Misuse(
                f"the saved AnchorHash state is not valid: 'removed' is {shown(removed)}, but must list the "
                f"indexes {empty} of the removed nodes, in the order of their removal"
            )
        super()._restore(names, nodes)
        if gone and nodes:
            table = self._table
            for slot in gone:
                cast(AnchorBuckets, table.finder).remove(slot)
            self._table = self._state_of(names[: self._used(gone, len(names))], nodes, table.finder)

    def _gone(self, table: Table) -> list[int]:
        """Return the slots of removed nodes, in the order of their removal."""
        if table.finder is None:
            return []
        never_used = self._capacity - len(table.names)  # these buckets count as removed before all others
        return list(cast(AnchorBuckets, table.finder).removed[never_used:])

    @staticmethod
    def _used(gone: list[int], size: int) -> int:
        # Return ``size`` without the removed slots at the end: `_used([4, 3, 0], 5)` is 3, and slot 0 stays a gap.
        for slot in gone:
            # Stop at the first removal that was not from the end of the list. Trimming the earlier ones
            # moves no key to another server.
            if slot != size - 1:
                break
            size -= 1
        return size
