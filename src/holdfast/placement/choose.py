"""The `Choose` algorithm: a variant of jump consistent hashing that allows any node to be removed.

Nodes sit in numbered slots, and a removed node leaves its slot empty. Each key ranks all slots in its own order
(see `jump.walk`), and goes to the first slot that has a node. With no empty slots, the result equals that of
standard jump consistent hashing.

*As few keys as possible move.* A key's order does not depend on which slots have nodes. Adding or removing the last
slot does not reorder the others either. So when a node is removed, only its keys move, each to its next choice. That
spreads them evenly over the other nodes. A new node takes the first empty slot, or a new slot at the end. It gets
exactly the keys that prefer that slot. The same holds for all replicas of a key.

*The order of removals does not matter*, only which node is in which slot. It does matter in the algorithms AnchorHash
and MementoHash, where a removed bucket points to the one that replaced it at the time. With those, two programs
disagree if they learn of the same removals in different orders.

*Cost.* Finding a key's first slot takes one jump hash, or about ln(slots) steps, however many slots are empty.
Each further slot that has to be tried costs about as much again. With 1000 slots, a lookup averaged 6 jump
hashes when half were empty, and 30 when nine tenths were. So if many nodes are gone for good, create a new
`Choose` and migrate the data to it.

*Alternatives.* MementoHash is faster after many removals, but only because it keeps a history of them.
DxHash draws random slots until one has a node. Its table size is a power of two, and doubling it moves keys
even between unchanged nodes.
"""

from array import array
from collections.abc import Iterator, Mapping
from typing import ClassVar, override

from ._kernel import Finder, native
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
    """A variant of jump consistent hashing in which any node can be removed. It spreads keys evenly, needs little
    memory, and supports no weights or options.

    The order of the nodes matters, because they are numbered as given. Removing a node frees its number, and a new node
    takes the lowest free number.

    Lookups become slow after most nodes have been removed. Then create a new `Choose`, and move the data to it.
    """

    algorithm: ClassVar[str] = "choose"
    weighted: ClassVar[bool] = False
    ordered: ClassVar[bool] = True
    history: ClassVar[tuple[str, ...]] = ("slots",)

    @override
    def _finder(self, names: tuple[str | None, ...], nodes: Mapping[str, Node]) -> Finder:
        return OccupiedSlots(names)
