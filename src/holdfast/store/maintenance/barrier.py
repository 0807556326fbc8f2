"""Raises the floors of nodes, so that they accept no write that rests on anything read before.

`announce` gives them a new generation, above all that they have shown, and `shut_out` raises their floors to it. A
pause in between only lets ordinary operations finish: one that takes longer is refused.
"""

from collections.abc import Collection, Mapping

from ...errors import Unavailable
from ..data.floor import NodeFloor, check_votes, merged
from ..data.map import StoreMap
from ..data.marker import EMPTY, NodeMarker
from ..data.requests import Operation, RaiseFloor, ReadRecords, WriteRecords
from .sending import send_all, send_each


def announce(
    map: StoreMap, markers: Mapping[str, NodeMarker], follows: int = 0, without: Collection[str] = ()
) -> Operation[int]:
    """Give the nodes with these ``markers`` a new generation, and return it. The nodes ``without`` lose their vote.

    Raise `Unavailable` if a node fails, has lost its data or its vote, or has a generation other than ``follows``.
    """
    floors = yield from sound_floors(markers)
    known = merged(floors.values())
    if follows not in (0, known.generation):
        raise Unavailable("another client is maintaining the nodes")
    generation = max(known.generation, 1) + 1
    announced = merged((known._replace(least=0), NodeFloor(0, generation, dict.fromkeys(without, generation))))
    yield from raise_floors(map, markers, floors, announced)
    return generation


def shut_out(map: StoreMap, markers: Mapping[str, NodeMarker], generation: int) -> Operation[None]:
    """End the barrier that `announce` has begun."""
    yield from raise_floors(map, markers, (yield from read_floors(markers)), NodeFloor(generation, generation))


def level_generations(map: StoreMap, floors: Mapping[str, NodeFloor]) -> Operation[None]:
    """Raise the generation of nodes that have missed a barrier. The others would refuse writes that rest on them."""
    least = merged(floors.values()).least
    level = [WriteRecords(map.origin, (), generation=least)]
    yield from send_all({name: level for name, floor in floors.items() if floor.generation < least})


def sound_floors(markers: Mapping[str, NodeMarker]) -> Operation[dict[str, NodeFloor]]:
    """Read the floors. Raise `Unavailable` if a node that is not empty has missed a purge, which a raise would hide."""
    floors = yield from read_floors(markers)
    check_votes({name: floor for name, floor in floors.items() if markers[name].state != EMPTY})
    return floors


def read_floors(names: Collection[str]) -> Operation[dict[str, NodeFloor]]:
    replies = yield from send_each(dict.fromkeys(names, ReadRecords(())))
    return {name: reply.floor for name, reply in replies.items()}


def raise_floors(
    map: StoreMap, markers: Mapping[str, NodeMarker], floors: Mapping[str, NodeFloor], to: NodeFloor
) -> Operation[None]:
    """Raise each of the ``floors`` to ``to``. Raise `Unavailable` if a node has changed since they were read."""
    requests = {
        name: RaiseFloor(map.origin, markers[name].incarnation, floor, merged((floor, to)))
        for name, floor in floors.items()
    }
    for name, is_raised in (yield from send_each(requests)).items():
        if not is_raised:
            raise Unavailable(f"node {name} lost its data, or another client is maintaining it")
