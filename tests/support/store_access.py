"""Nodes of a store in memory, and a `StoreAccess` whose clock moves only when the test or a sleep moves it."""

import random
from collections.abc import Callable, Coroutine, Iterable, Mapping
from typing import Any

from holdfast.errors import Unavailable
from holdfast.store.data.map import Server, Servers, StoreMap
from holdfast.store.data.marker import EMPTY, NEW, SERVING, NodeMarker, new_incarnation, unpack
from holdfast.store.data.record import Record, RecordKey, WriteStamp
from holdfast.store.data.requests import (
    JoinStore,
    NodeRequest,
    Operation,
    ProbeNode,
    ReadHints,
    ReadRecords,
    ReadValues,
    RequestOrigin,
    Round,
    ScanRecords,
    SumRecords,
    WriteRecords,
)
from holdfast.store.maintenance.map_cell import ChangeProgress
from holdfast.store.node.node import StoreNode
from holdfast.store.transport.node_health import NodeHealth
from simulator.backends.store_memory import MemoryKeyValues

BEGIN_S = 1_800_000_000.0
NOBODY = RequestOrigin("", 0)
LATEST = 2**40
"""A generation that no floor refuses."""
READS = (ReadRecords, ReadValues, ProbeNode, ScanRecords, SumRecords, ReadHints)


class Nodes:
    """Servers that answer at once, unless they are ``down``. ``refusing``: they answer reads and take no writes.
    ``evicting``: the policy by which they delete keys when their memory is ``full``."""

    def __init__(self, names: Iterable[str] = "abcde") -> None:
        self.now_s = BEGIN_S
        self.boxes: dict[str, MemoryKeyValues] = {}
        self.runs: dict[str, int] = {}
        self.started_s: dict[str, float] = {}
        self.synced: set[str] = set()
        self.ahead_ms: dict[str, int] = {}
        self.down: set[str] = set()
        self.refusing: set[str] = set()
        self.evicting: dict[str, str] = {}
        self.full: set[str] = set()
        self.done: list[tuple[str, NodeRequest]] = []
        self.before: Callable[[str, NodeRequest], object] = lambda name, order: None
        self.add(*names)

    def add(self, *names: str) -> Servers:
        for name in names:
            self.boxes[name] = MemoryKeyValues(self._clock_of(name))
            self.runs[name] = 1
        return {name: Server(f"redis://{name}") for name in names}

    def now_ms(self) -> int:
        return int(self.now_s * 1000)

    def _clock_of(self, name: str) -> Callable[[], int]:
        return lambda: self.now_ms() + self.ahead_ms.get(name, 0)

    def lose_memory(self, *names: str) -> None:
        """Restart them without persistence."""
        for name in names:
            self.boxes[name].clear()
            self.runs[name] += 1
            self.started_s[name] = self.now_s

    def restart_with_snapshot(self, name: str) -> None:
        self.runs[name] += 1

    def node_at(self, name: str) -> StoreNode:
        if name not in self.synced:
            return StoreNode(self.boxes[name], self._clock_of(name), run_id=str(self.runs[name]))
        node = StoreNode(self.boxes[name], self._clock_of(name))
        node.process = str(self.runs[name])
        return node

    def do(self, name: str, order: NodeRequest) -> Any:
        self.before(name, order)
        if name in self.down or name not in self.boxes:
            raise Unavailable("connection refused")
        if name in self.refusing and not isinstance(order, READS):
            raise Unavailable("READONLY You can't write against a read only replica.")
        self.done.append((name, order))
        answer = self.node_at(name).do(order)
        if isinstance(order, ProbeNode):
            up_s = self.now_s - self.started_s.get(name, 0.0)
            refuses = "READONLY" if name in self.refusing else ""
            up_ms = int(up_s * 1000) if self.state(name) in ("", EMPTY) else None
            policy = self.evicting.get(name, "")
            return answer._replace(refuses=refuses, up_ms=up_ms, evicts=policy, is_evicting=name in self.full)
        return answer

    def run[T](self, talk: Operation[T]) -> T:
        try:
            step = next(talk)
            while True:
                assert isinstance(step, Round)
                answers: dict[str, Any] = {}
                for name, orders in step.requests.items():
                    try:
                        answers[name] = [self.do(name, order) for order in orders]
                    except Unavailable as trouble:
                        answers[name] = trouble
                if not step.enough(answers):
                    self.now_s += step.within_s
                step = talk.send(answers)
        except StopIteration as end:
            return end.value  # type: ignore[no-any-return]

    # -- what tests look at

    def marker(self, name: str) -> NodeMarker | None:
        found = self.node_at(name).do(ProbeNode(NOBODY)).marker
        return unpack(found) if found else None

    def state(self, name: str) -> str:
        marker = self.marker(name)
        return "" if marker is None else marker.state

    def record(self, name: str, map: StoreMap, key: str) -> Record:
        return self.node_at(name).do(ReadRecords([place(map, key)])).records[0]  # type: ignore[no-any-return]

    def holders(self, map: StoreMap, key: str) -> dict[str, bytes]:
        """Who has a value of this key."""
        found = {name: self.record(name, map, key).value for name in self.boxes}
        return {name: value for name, value in found.items() if value is not None}


class MemoryAccess:
    """A client without threads: operations run at once, and sleeping moves the clock."""

    def __init__(self, nodes: Nodes, map: StoreMap, seed: int = 1) -> None:
        self.nodes, self.map = nodes, map
        self.random = random.Random(seed).random
        self.health = NodeHealth(map.servers, now=self.now, random=self.random)
        self.newest = map

    def now_ms(self) -> int:
        return self.nodes.now_ms()

    def now(self) -> float:
        return self.nodes.now_s

    async def execute[T](self, operation: Operation[T]) -> T:
        return self.nodes.run(operation)

    async def sleep(self, delay_s: float) -> None:
        self.nodes.now_s += delay_s

    async def refresh_map(self) -> None:
        self.map = self.newest

    def use_map(self, map: StoreMap) -> None:
        self.map = self.newest = map

    def add_servers(self, servers: Servers) -> None:
        pass

    def learn_time(self, times_ms: Mapping[str, int], took_s: float) -> None:
        pass


class MemoryMapCell:
    """A `MapCell` in memory, which remembers every map that was written."""

    def __init__(self, map: StoreMap) -> None:
        self.map = map
        self.written: list[StoreMap] = []
        self.progress: ChangeProgress | None = None

    async def write(self, map: StoreMap, progress: ChangeProgress | None = None) -> None:
        self.map, self.progress = map, progress
        self.written.append(map)


def place(map: StoreMap, key: str) -> RecordKey:
    return RecordKey(map.partition(key), key.encode())


def put(nodes: Nodes, map: StoreMap, key: str, value: bytes | None, counter: int, *names: str, **more: Any) -> None:
    """A write that these nodes took (by default all that keep the key)."""
    stamp = WriteStamp(0, counter, 7)
    at = place(map, key)
    for name in names or {name for kept in map.sets(at.partition) for name in kept}:
        nodes.do(name, WriteRecords(map.origin, [(at, Record(stamp, value, **more))], not map.strict, 0, LATEST))


def serving(nodes: Nodes, map: StoreMap) -> None:
    """All of them are nodes of this store, and always were."""
    for name in map.servers:
        nodes.do(name, JoinStore(map.origin, SERVING, new_incarnation(name, NEW, "0")))


def drive[T](protocol: Coroutine[Any, Any, T]) -> T:
    """Nothing here suspends."""
    try:
        protocol.send(None)
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]
    raise AssertionError("it suspended")
