"""Choose: an extension of jump consistent hashing in which any node can be removed.

Nodes are in numbered slots, and a removed node leaves its slot empty. Each key has its own order of all slots (see
`jump.walk`), and lives on the first slot in this order that has a node. If no slot is empty, the result is that of jump
consistent hashing, as published.

*Movement is minimal.* A key's order of slots does not depend on which slots have nodes. Adding or removing a slot at
the end does not change the order of the others. So when a node is removed, only its keys move, each to the next node in
its order; that spreads them evenly over all other nodes. A new node takes the first empty slot, or a new one at the
end, and gets exactly the keys that prefer this slot. The same holds for all copies of a key.

*History does not matter*, only which node is in which slot. In AnchorHash and MementoHash the order of removals
matters, too, because a removed bucket refers to the one that replaced it at that time. So two programs that learn of
the same removals in different orders disagree.

*Cost.* A key whose first slot has a node needs one jump, about ln(slots) steps, however many other slots are empty.
Each further slot in a key's order costs about ln(slots) steps more. The average over all keys with 1000 slots was 6
jumps after half of the nodes were removed, and 30 after nine tenths. MementoHash is faster after many removals, because
it looks them up in a record, but this record is a history. DxHash draws slots at random until one has a node. Its table
has a size that is a power of two, and when it has to be doubled, keys move between nodes that stay. After a fleet has
shrunk for good, make a new placement, and a plan for the move.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterator, Mapping
from typing import ClassVar, cast

from ._kernel import Finder, Table, native
from .base import Placement
from .jump import jump, walk
from .node import Node


class OccupiedSlots:
    __slots__ = ("_slots",)

    def __init__(self, names: tuple[str | None, ...]) -> None:
        self._slots = bytes(name is not None for name in names)

    def find(self, key_hash: int) -> int:
        slots = self._slots
        slot = jump(key_hash, len(slots))
        return slot if slots[slot] else next(self.walk(key_hash))

    def native(self) -> Finder | None:
        return native("occupied", array("B", self._slots))

    def walk(self, key_hash: int) -> Iterator[int]:
        return (slot for slot in walk(key_hash, len(self._slots)) if self._slots[slot])


class Choose(Placement):
    """A variant of jump consistent hashing in which any node can be removed. It spreads keys evenly,
    and does not support weights.

    This algorithm needs little memory, and has no options. The order of the nodes matters: they get numbered slots in
    the order in which they are given, and a new node gets the first empty slot.
    """

    algorithm: ClassVar[str] = "choose"
    weighted: ClassVar[bool] = False
    ordered: ClassVar[bool] = True
    history: ClassVar[tuple[str, ...]] = ("slots",)

    def _finder(self, names: tuple[str | None, ...], nodes: Mapping[str, Node]) -> Finder:
        return OccupiedSlots(names)

    def _order(self, table: Table, key_hash: int) -> Iterator[str]:
        return (cast(str, table.names[slot]) for slot in cast(OccupiedSlots, table.finder).walk(key_hash))
