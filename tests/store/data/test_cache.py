"""The cache of values in a client: it never returns a value after a node has reported a write to it."""

from collections.abc import Generator
from typing import Any

import pytest

from holdfast._util.clock import wall
from holdfast.store.client.operations import StoreOperations
from holdfast.store.data.cache import ValueCache
from holdfast.store.data.map import StoreMap
from holdfast.store.data.marker import SERVING
from holdfast.store.data.record import Record, WriteStamp
from holdfast.store.data.requests import JoinStore
from holdfast.store.node.node import StoreNode
from holdfast.store.protocol.register import RegisterProtocol
from holdfast.store.transport.node_health import NodeHealth
from simulator.backends.store_memory import MemoryKeyValues

KEY, PREFIX = b"k", b"holdfast:store:s:"
RECORD = Record(WriteStamp(0, 1, 1), b"v")


class Clock:
    now_s = 1000.0

    def now(self) -> float:
        return self.now_s


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def map() -> StoreMap:
    return StoreMap.static([f"redis://h{number}" for number in range(3)], name="s")


@pytest.fixture
def cache(clock: Clock, map: StoreMap) -> ValueCache:
    cache = ValueCache(3, 10.0, clock.now)
    for name in map.nodes:
        cache.subscribed(name)
    return cache


def read(cache: ValueCache, map: StoreMap, key: bytes = KEY, record: Record = RECORD) -> None:
    ticket = cache.begin_read(map, key)
    assert ticket is not None
    cache.end_read(key, ticket, record)


def test_a_cached_value_stays_until_its_time_is_over(cache: ValueCache, map: StoreMap, clock: Clock) -> None:
    read(cache, map)
    assert cache.get(KEY, 0) == b"v"
    clock.now_s += 10.0
    assert cache.get(KEY, 0) is None
    read(cache, map, record=RECORD._replace(expires_ms=5000))
    assert cache.get(KEY, 4999) == b"v"
    assert cache.get(KEY, 5000) is None


def test_large_values_push_out_the_oldest_before_the_cache_has_its_number(
    map: StoreMap, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("holdfast.store.data.cache.MOST_BYTES", 250_000)
    cache = ValueCache(10, 10.0, clock.now)
    for name in map.nodes:
        cache.subscribed(name)
    large = RECORD._replace(value=bytes(100_000))
    for key in (b"a", b"b", b"b", b"c"):
        read(cache, map, key, large)
    cache.drop([b"c"])
    read(cache, map, b"d", large)
    assert [key for key in (b"a", b"b", b"c", b"d") if cache.get(key, 0)] == [b"b", b"d"]


def test_a_value_that_is_written_during_its_read_is_not_cached(cache: ValueCache, map: StoreMap) -> None:
    ticket = cache.begin_read(map, KEY)
    cache.receive([b"message", b"__redis__:invalidate", [PREFIX + b"03ff:" + KEY]], PREFIX)
    cache.end_read(KEY, ticket, RECORD)
    assert cache.get(KEY, 0) is None


@pytest.mark.parametrize(
    ("message", "gone"),
    [
        ([b"message", b"__redis__:invalidate", [PREFIX + b"03ff:other", PREFIX + b"0001:k"]], True),
        ([b"message", b"__redis__:invalidate", None], True),
        ([b"message", b"__redis__:invalidate", [PREFIX + b"0001:other", PREFIX + b"node"]], False),
        ([b"subscribe", b"__redis__:invalidate", 1], False),
        ([b"pong", b""], False),
        (b"PONG", False),
    ],
)
def test_it_goes_when_a_node_tells_that_it_was_written_or_that_all_is_gone(
    cache: ValueCache, map: StoreMap, message: Any, gone: bool
) -> None:
    read(cache, map)
    cache.receive(message, PREFIX)
    assert (cache.get(KEY, 0) is None) == gone


def test_nothing_is_kept_unless_every_write_would_be_heard_of(cache: ValueCache, map: StoreMap) -> None:
    first, second, _ = map.sets(map.partition(KEY))[0]
    read(cache, map)
    cache.unsubscribed(first)
    assert cache.get(KEY, 0) is None, "one that it may have missed"
    read(cache, map)
    cache.unsubscribed(second)
    assert cache.begin_read(map, KEY) is None, "two nodes can acknowledge a write, and one alone is heard"
    cache.subscribed(second)
    moved = map.begun({**map.nodes, "new": next(iter(map.nodes.values()))._replace(url="redis://new")})
    moving = next(number for number in range(map.partitions) if len(moved.sets(number)) == 2)
    key = next(b"%d" % number for number in range(100_000) if map.partition(b"%d" % number) == moving)
    assert cache.begin_read(map, key) is not None
    assert cache.begin_read(moved, key) is None, "while it moves"


def test_no_more_is_kept_than_was_asked_for_and_never_that_there_is_nothing(cache: ValueCache, map: StoreMap) -> None:
    for number in range(5):
        read(cache, map, b"%d" % number)
    assert [cache.get(b"%d" % number, 0) for number in range(5)] == [None, None, b"v", b"v", b"v"]
    read(cache, map, b"none", Record(WriteStamp(0, 1, 1), None))
    assert cache.get(b"none", 0) is None
    assert cache.get(b"2", 0) == b"v", "and it takes nobody's place"


def wall_ms() -> int:
    return int(wall() * 1000)


class Nodes:
    """Three, which do what they are asked at once."""

    def __init__(self, map: StoreMap) -> None:
        self.asked = 0
        self._nodes = {name: StoreNode(MemoryKeyValues(wall_ms), wall_ms, "run") for name in map.nodes}
        for node in self._nodes.values():
            node.do(JoinStore(map.origin, SERVING, "life"))

    def run(self, talk: Generator[Any, Any, Any]) -> Any:
        try:
            step = next(talk)
            while True:
                self.asked += 1
                step = talk.send({name: self._do(name, some) for name, some in step.requests.items()})
        except StopIteration as done:
            return done.value

    def _do(self, name: str, orders: Any) -> list[Any]:
        return [self._nodes[name].do(order) for order in orders]


def test_whoever_writes_reads_what_it_wrote_and_need_not_wait_to_be_told(
    cache: ValueCache, map: StoreMap, clock: Clock
) -> None:
    health = NodeHealth(map.nodes, now=clock.now, random=lambda: 0.5)
    registers = RegisterProtocol(map, health, wall_ms=wall_ms, random=lambda: 0.5)
    operations, nodes, until = StoreOperations(registers, health, cache, spread=False), Nodes(map), clock.now_s + 10
    nodes.run(operations.set_many(until, {"k": b"1", "other": b"2"}, None))
    assert nodes.run(operations.get_many(until, ["k", "other", "absent"])) == {"k": b"1", "other": b"2"}
    asked = nodes.asked
    assert nodes.run(operations.get(until, "k", None)) == b"1"
    assert nodes.run(operations.get_many(until, ["k", "other"])) == {"k": b"1", "other": b"2"}
    assert nodes.asked == asked, "it was near"
    for number, write in enumerate(
        (
            lambda: operations.set(until, "k", b"w0", None),
            lambda: operations.set_many(until, {"k": b"w1"}, None),
            lambda: operations.delete(until, "k"),
            lambda: operations.cas(until, "k", b"w3", None, None),
            lambda: operations.put(until, "k", b"w4", 7, None),
        )
    ):
        nodes.run(write())
        assert nodes.run(operations.get(until, "k", None)) == (None if number == 2 else b"w%d" % number)
