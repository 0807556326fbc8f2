"""Nodes of a store in memory, and a client whose tests decide which answers arrive, and when."""

from collections.abc import Callable, Mapping, Sequence
from random import Random
from typing import Any

from holdfast.errors import Unavailable
from holdfast.store.data import marker as markers
from holdfast.store.data.map import StoreMap
from holdfast.store.data.requests import (
    ChangeState,
    JoinStore,
    NodeRequest,
    Operation,
    ReadRecords,
    ReadValues,
    Round,
    WriteRecords,
)
from holdfast.store.node.node import StoreNode
from holdfast.store.protocol.register import RegisterProtocol
from holdfast.store.transport.node_health import NodeHealth
from simulator.backends.store_memory import MemoryKeyValues

ROUND_S = 0.001
WALL_S = 1_700_000_000


class Nodes:
    """All nodes of one store, and their time. ``down``: who refuses connections. ``mute``: who does what it is asked,
    and is not heard. ``deaf``: who hears nothing, and nobody knows. ``refusing``: who answers reads, and takes no
    writes."""

    def __init__(self, names: str = "abc", **options: Any) -> None:
        self.now_s = 1000.0
        self.map = StoreMap.static({name: f"redis://{name}" for name in names}, **options)
        self.boxes = {name: MemoryKeyValues(self.wall_ms) for name in names}
        self.shelves = {name: StoreNode(box, self.wall_ms, "run1") for name, box in self.boxes.items()}
        self.down: set[str] = set()
        self.mute: set[str] = set()
        self.deaf: set[str] = set()
        self.refusing: set[str] = set()
        self.asked: list[tuple[str, NodeRequest]] = []
        self.rounds = 0
        self.before: Callable[[str, NodeRequest], None] = lambda name, order: None
        """Called before a node does an order."""
        for name in names:
            self.enroll(name, markers.SERVING)

    def wall_ms(self) -> int:
        return int((WALL_S + self.now_s) * 1000)

    def enroll(self, name: str, state: str) -> None:
        self.shelves[name].do(
            JoinStore(self.map.origin, state, markers.new_incarnation(name, markers.NEW, f"{len(self.asked)}"))
        )

    def forget(self, name: str) -> None:
        """It lost its memory."""
        self.boxes[name].clear()

    def set_state(self, name: str, state: str) -> None:
        data = self.boxes[name].get("node", b"node")
        assert data is not None
        assert self.shelves[name].do(ChangeState(self.map.origin, markers.unpack(data).incarnation, state)) is True

    def writes_to(self, name: str) -> int:
        return sum(isinstance(order, WriteRecords) for asked, order in self.asked if asked == name)

    # -- clients

    def client(self, seed: int = 1, map: StoreMap | None = None) -> Client:
        return Client(self, Random(seed), map or self.map)

    def do(self, name: str, orders: Sequence[NodeRequest]) -> Any:
        """An answer, None where nothing is heard."""
        if name in self.down:
            return Unavailable(f"no connection to {name}")
        if name in self.deaf:
            return None
        answers: list[Any] = []
        for order in orders:
            self.before(name, order)
            self.asked.append((name, order))
            if name in self.refusing and not isinstance(order, ReadRecords | ReadValues):
                return Unavailable(f"node {name}: READONLY")
            answers.append(self.shelves[name].do(order))
        return None if name in self.mute else answers


class Client:
    """One client, and its driver: nodes answer one after the other, in the order asked."""

    def __init__(self, nodes: Nodes, random: Random, map: StoreMap) -> None:
        self.nodes = nodes
        self.health = NodeHealth(map.servers, now=lambda: nodes.now_s, random=random.random)
        self.registers = RegisterProtocol(map, self.health, wall_ms=nodes.wall_ms, random=random.random)

    def until(self, within_s: float = 2.0) -> float:
        return self.nodes.now_s + within_s

    def run[T](self, talk: Operation[T]) -> T:
        try:
            step = next(talk)
            while True:
                step = talk.send(self.exchange(step) if isinstance(step, Round) else self.nodes.map)
        except StopIteration as done:
            return done.value  # type: ignore[no-any-return]

    def exchange(self, round: Round) -> Mapping[str, Any]:
        nodes, answers = self.nodes, dict[str, Any]()
        ends = nodes.now_s + round.within_s
        nodes.rounds += bool(round.requests)
        silent = self._ask(round.requests, answers)
        if round.hedge is not None and not round.enough(answers):
            silent |= self._ask(round.hedge(answers), answers)
        nodes.now_s = ends if not round.enough(answers) and (silent or not round.requests) else nodes.now_s + ROUND_S
        for name in round.requests:
            if name in answers and not isinstance(answers[name], Exception):
                self.health.answered(name, ROUND_S)
            elif name in self.nodes.down:
                self.health.failed(name)
            elif name in self.nodes.refusing:
                self.health.refused_write(name)
        return answers

    def _ask(self, orders: Mapping[str, Sequence[NodeRequest]], answers: dict[str, Any]) -> bool:
        for name, some in orders.items():
            if (answer := self.nodes.do(name, some)) is not None:
                answers[name] = answer
        return any(name not in answers for name in orders)
