"""Jump consistent hashing, which assigns keys to numbered buckets, and an extension that ranks all buckets for a key.

The algorithm is by Lamping and Veach ("A fast, minimal memory, consistent hash algorithm", 2014). In this code, the
paper's bucket i is called slot i.

A key's first slot is computed from its 64-bit hash exactly as in the paper, so other implementations agree. Imagine
adding the slots one by one: slot n takes over the key with probability 1 / (n + 1).

Replicas need a second choice, a third choice and so on. So `walk` ranks all slots for a key. Again, imagine adding them
one by one. Slot n is inserted at any of the n + 1 possible ranks with equal probability.

Adding a slot therefore never reorders the others. A caller can also skip slots that have no node, and
the rest keep their order.
"""

from collections.abc import Iterator, Mapping
from typing import ClassVar, override

from ._kernel import Finder, mix, native
from .base import Placement
from .hashing import GOLDEN, MASK
from .node import Node


def jump(value: int, buckets: int) -> int:
    """Return the bucket for a 64-bit hash by jump consistent hashing."""
    bucket = 0
    after = 0
    while after < buckets:
        bucket = after
        value = (value * 2862933555777941757 + 1) & MASK
        after = int((bucket + 1) * (2147483648.0 / ((value >> 33) + 1)))
    return bucket


def walk(key_hash: int, slots: int) -> Iterator[int]:
    """Yield all slots in the key's order, best first. Each rank has its own jump hash, and moves no earlier rank."""
    inserted: dict[int, int] = {}  # the rank at which each slot is inserted, if that is below `end`
    # Most callers want only the first few slots, so the ranks are worked out in batches that double.
    begin = 0
    end = min(4, slots)
    while begin < slots:
        for rank in range(begin, end):
            value = mix((key_hash + rank * GOLDEN) & MASK) if rank else key_hash
            bucket = 0
            while bucket < slots - rank:
                inserted.setdefault(bucket + rank, rank)
                value = (value * 2862933555777941757 + 1) & MASK
                bucket = int((bucket + 1) * (2147483648.0 / ((value >> 33) + 1)))
        order: list[int] = []
        for slot in sorted(inserted):
            order.insert(inserted[slot], slot)
            del order[end:]
        yield from order[begin:]
        begin = end
        end = min(2 * end, slots)


class JumpFinder:
    """Finds the node for a key's hash by jump consistent hashing."""

    __slots__ = ("_slots",)

    def __init__(self, slots: int) -> None:
        self._slots = slots

    def find(self, key_hash: int) -> int:
        return jump(key_hash, self._slots)

    def walk(self, key_hash: int) -> Iterator[int]:
        return walk(key_hash, self._slots)

    def native(self) -> Finder | None:
        return native("jump", self._slots)


class Jump(Placement):
    """Assigns keys evenly to numbered shards by jump consistent hashing, which needs almost no memory.

    The order of the nodes matters, and only the last one can be removed. Weights are not supported.

    The results agree with other implementations of jump hashing if node number i is their bucket i, and they start from
    the same hash of the key.
    """

    algorithm: ClassVar[str] = "jump"
    weighted: ClassVar[bool] = False
    removes_any: ClassVar[bool] = False
    ordered: ClassVar[bool] = True
    history: ClassVar[tuple[str, ...]] = ("slots",)

    @override
    def _finder(self, names: tuple[str | None, ...], nodes: Mapping[str, Node]) -> Finder:
        return JumpFinder(len(names))
