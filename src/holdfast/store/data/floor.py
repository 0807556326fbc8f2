"""`NodeFloor`, by which a node shuts out all writes that rest on what was read before some moment. No I/O.

Each reply with records names the node's *generation*, and a write carries the lowest one of the replies that it rests
on. A node refuses a write whose generation is below its floor. `maintenance.barrier` raises both numbers.
"""

from collections.abc import Iterable, Mapping
from functools import lru_cache
from types import MappingProxyType
from typing import NamedTuple

from ...errors import Unavailable


class NodeFloor(NamedTuple):
    """The numbers that a node keeps beside its marker. None of them ever falls while the node keeps its data."""

    least: int = 0
    """The floor: the lowest generation of the writes that the node accepts."""
    generation: int = 0
    """It is 0 as long as only releases that purge by the clock have maintained the node."""
    without: Mapping[str, int] = MappingProxyType({})
    """For each node that a purge has left out, the generation of that purge."""

    def pack(self) -> bytes:
        left_out = (f"{name.encode().hex()}:{generation}" for name, generation in sorted(self.without.items()))
        return " ".join((str(self.least), str(self.generation), *left_out)).encode()

    @property
    def admitting(self) -> NodeFloor:
        """The lowest floor that is at least this one, and that this one does not exclude under any name."""
        return self._replace(least=max((self.least, *self.without.values())))

    def excludes(self, name: str, own: NodeFloor) -> bool:
        """Return whether the node ``name``, which has the floor ``own``, has missed a purge. It has no vote then."""
        return own.least < self.without.get(name, 0)


NO_FLOOR = NodeFloor()


@lru_cache(maxsize=256)
def unpack(data: bytes | None) -> NodeFloor:
    if not data:
        return NO_FLOOR
    least, generation, *left_out = data.decode().split(" ")
    pairs = (pair.split(":") for pair in left_out)
    return NodeFloor(int(least), int(generation), {bytes.fromhex(name).decode(): int(at) for name, at in pairs})


def merged(floors: Iterable[NodeFloor]) -> NodeFloor:
    """Return the highest of each number."""
    least = 0
    generation = 0
    without = dict[str, int]()
    for floor in floors:
        least = max(least, floor.least)
        generation = max(generation, floor.generation)
        for name, at in floor.without.items():
            without[name] = max(at, without.get(name, 0))
    return NodeFloor(least, generation, without)


def missed_purge(name: str) -> str:
    """Return why a node has no vote, if a floor `excludes` it."""
    return f"node {name} was left out of a purge, and has no vote until the other nodes have filled it"


def check_votes(floors: Mapping[str, NodeFloor]) -> None:
    """Raise `Unavailable` if one of these nodes has missed a purge, by what they know together."""
    known = merged(floors.values())
    for name, floor in floors.items():
        if known.excludes(name, floor):
            raise Unavailable(missed_purge(name))
