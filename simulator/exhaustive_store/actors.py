"""A client of the store as a graph: each `Point` is where it stands after some answers.

A coroutine cannot be copied. So the client is run again from its start whenever it gets an answer that is new there.
Two points are one if the client's variables are equal in them.
"""

import gc
import types
import zlib
from collections import defaultdict
from collections.abc import Callable, Coroutine, Generator, Iterable, Mapping
from contextlib import closing, suppress
from operator import length_hint
from typing import Any, NamedTuple

from holdfast.errors import Unavailable
from holdfast.store.data.map import Servers, StoreMap
from holdfast.store.data.requests import Operation, Round, all_answered
from holdfast.store.maintenance.map_cell import ChangeProgress
from holdfast.store.protocol.operation_run import newer
from holdfast.store.protocol.register import RegisterProtocol
from holdfast.store.transport.node_health import NodeHealth, NodeVitals

from ..exhaustive.fingerprint import fingerprint
from .nodes import CELL, NOW_MS, Nodes, UseMap

ROUND_S = 0.01
"""How far a client's own monotonic clock moves in each round."""

TIMEOUT = ("", 0)
"""What a client gets instead of a node's answer if it stops waiting."""


class Actor(NamedTuple):
    name: str
    program: Callable[[Client], Coroutine[Any, Any, None]]
    ahead_ms: int = 0
    """How wrong its wall clock is."""
    is_quick: bool = False
    """Whether nothing else happens during each of its operations. Any quorum may answer, and the rest comes late."""
    cut_off: str = ""
    """The nodes that refuse its connections."""


class Client:
    """The `StoreAccess` and `MapStorage` of an actor's program."""

    def __init__(self, actor: Actor, map: StoreMap) -> None:
        self._now_s, self._ahead_ms, self._drawn = 0.0, actor.ahead_ms, zlib.crc32(actor.name.encode())
        self.name, self.events = actor.name, list[tuple[Any, ...]]()
        self.health = NodeHealth("abcd", now=self.now, random=self.random)
        self.registers = RegisterProtocol(map, self.health, wall_ms=self.now_ms, random=self.random)

    @property
    def map(self) -> StoreMap:
        return self.registers.map

    def now(self) -> float:
        return self._now_s

    def random(self) -> float:
        self._drawn = zlib.crc32(b"%d" % self._drawn)
        return self._drawn / 2**32

    def now_ms(self) -> int:
        return NOW_MS + self._ahead_ms

    @types.coroutine
    def execute[T](self, operation: Operation[T]) -> Generator[Round, Any, T]:
        try:
            step = next(operation)
            while True:
                self._now_s += ROUND_S
                step = operation.send((yield step) if isinstance(step, Round) else (yield from self._cell(UseMap())))
        except StopIteration as end:
            return end.value  # type: ignore[no-any-return]

    @types.coroutine
    def _cell(self, request: UseMap) -> Generator[Round, Any, StoreMap]:
        requests: Any = {CELL: [request]}
        self.use_map((yield Round(requests, lambda answers: all_answered(1, answers), 0))[CELL][0])
        return self.map

    async def sleep(self, delay_s: float) -> None:
        self._now_s += delay_s

    async def refresh_map(self) -> None:
        await self._cell(UseMap())

    async def write(self, map: StoreMap, progress: ChangeProgress | None = None) -> None:
        await self._cell(UseMap(map))

    def use_map(self, map: StoreMap) -> None:
        self.registers.map = newer(self.map, map)

    def add_servers(self, servers: Servers) -> None:
        pass

    def learn_time(self, times_ms: Mapping[str, int], took_s: float) -> None:
        pass


type Heard = tuple[str, int]


class Point:
    """Where an actor stands after it has ``heard`` some answers."""

    def __init__(self, graph: Graph, heard: tuple[Heard, ...]) -> None:
        self.graph, self.heard = graph, heard
        self.waits_for: dict[str, int] = {}
        """The requests of its round that are still on their way, by node. It is empty at the end of the program."""
        self.next_nodes: list[str] = []
        """Those of them that may answer next."""
        self.events: tuple[tuple[Any, ...], ...] = ()
        """The calls and results of operations since its last answer."""
        self.is_busy = False
        """Whether an operation has had an answer, and has not ended."""
        self.needs_all = False
        """Whether its round waits for all answers, as those of maintenance do."""
        self.begins_at = len(heard)
        """How many of the answers belong to earlier rounds."""
        self._next: dict[Heard, tuple[Point, bool]] = {}

    def after(self, heard: Heard) -> tuple[Point, bool]:
        """Return the next point, and whether the round has ended."""
        if heard not in self._next:
            if self.needs_all and len(self.waits_for) > 1:
                point, key = Point(self.graph, (*self.heard, heard)), (self, heard)
                point.waits_for = {name: number for name, number in self.waits_for.items() if name != heard[0]}
                point.next_nodes, point.needs_all, point.begins_at = [min(point.waits_for)], True, self.begins_at
            else:
                point, key = self.graph.replayed((*self.heard, heard))
            self._next[heard] = self.graph.points.setdefault(key, point), point.begins_at != self.begins_at
        return self._next[heard]


class Graph:
    """All points of one actor that have been reached so far."""

    def __init__(self, actor: Actor, map: StoreMap, nodes: Nodes) -> None:
        self.actor, self._map, self._nodes = actor, map, nodes
        self.points: dict[Any, Point] = {}
        self.root, _ = self.replayed(())

    def replayed(self, heard: tuple[Heard, ...]) -> tuple[Point, Any]:
        """Run the program with these answers. Return where it stands, and a key that is equal for equal points."""
        client, point, at = Client(self.actor, self._map), Point(self, heard), 0
        program, answers = self.actor.program(client), None
        with closing(program), suppress(StopIteration):
            while True:
                point.begins_at = at
                round: Round = program.send(answers)
                point.needs_all = getattr(round.enough, "func", None) is all_answered
                asked = {**round.requests, **(round.hedge({}) if round.hedge else {})}
                answers = {name: Unavailable("connection refused") for name in asked if name in self.actor.cut_off}
                while not round.enough(answers) and len(answers) < len(asked):
                    if at == len(heard):
                        point.waits_for = {one: self._nodes.number(asked[one]) for one in asked if one not in answers}
                        point.events, point.is_busy = tuple(client.events), not client.events
                        point.next_nodes = _next_nodes(
                            sorted(point.waits_for), set(answers) - set(self.actor.cut_off), point.needs_all
                        )
                        return point, fingerprint([program, client, answers], _PARTS)
                    (name, answer), at = heard[at], at + 1
                    client.events.clear()
                    if (name, answer) == TIMEOUT:
                        break
                    answers[name] = self._nodes.values[answer]
        point.events = tuple(client.events)
        return point, point.events


def _next_nodes(waiting: list[str], answered: set[str], needs_all: bool) -> list[str]:
    """A round reaches the nodes in the order of their names, but a client's may pass over any node until the end."""
    later = [name for name in waiting if name > max(answered, default="")]
    return waiting[:1] if needs_all or not later else later if answered else later[:2]


_ITERATORS = [type(iter(one)) for one in ([], (), range(0), set(), {}, {}.items(), {}.values())]

_PARTS: dict[type, Callable[[Any], Iterable[object]]] = {
    StoreMap: lambda map: [map.epoch, len(map.done)],
    **dict.fromkeys((dict, defaultdict), lambda value: sorted(value.items(), key=lambda item: repr(item[0]))),
    **dict.fromkeys(_ITERATORS, lambda value: [length_hint(value), *gc.get_referents(value)]),
    NodeVitals: lambda vitals: [vitals.aside_until, vitals.missed_at],
}
