"""Nodes that answer reads but refuse writes: clients do not read old values from them."""

from collections.abc import Callable

import pytest

from holdfast.errors import Unavailable
from holdfast.store.client.operations import StoreOperations
from holdfast.store.data.map import StoreMap
from holdfast.store.data.marker import BEHIND, SERVING
from holdfast.store.data.record import GRACE_MS, RecordKey
from holdfast.store.data.requests import NodeRequest, ReadHints, StoreHints, SumRecords, WriteRecords
from holdfast.store.maintenance.diagnosis import STEADY_MS
from holdfast.store.maintenance.maintainer import StoreMaintainer
from holdfast.store.protocol.register import RegisterProtocol, WriteItem
from holdfast.store.transport.node_health import NodeHealth
from tests.support import store_nodes
from tests.support.store_access import MemoryAccess, Nodes, drive, place, put, serving

CACHE = {"replicas": 2, "write": 1, "read": 1}
KEYS = [f"key-{number}" for number in range(40)]


# -- what a client does


class Client:
    def __init__(self, nodes: store_nodes.Nodes, seed: int = 1) -> None:
        self._client = nodes.client(seed)
        self.health = self._client.health
        self._operations = StoreOperations(self._client.registers, self.health, spread=False)

    def do(self, what: str, *args: object) -> object:
        return self._client.run(getattr(self._operations, what)(self._client.until(), *args))


@pytest.mark.parametrize(("names", "options"), [("ab", CACHE), ("abcd", CACHE), ("abc", {}), ("abcd", {})])
def test_a_client_reads_its_own_deletes_and_writes_although_a_node_refused_them(
    names: str, options: dict[str, int]
) -> None:
    nodes = store_nodes.Nodes(names, **options)
    client = Client(nodes)
    client.do("set_many", dict.fromkeys(KEYS, b"old"), None)
    nodes.refusing.add("a")
    for key in KEYS[:20]:
        client.do("delete", key)
    client.do("set_many", dict.fromkeys(KEYS[20:], b"new"), None)
    assert client.do("get_many", KEYS) == dict.fromkeys(KEYS[20:], b"new")
    assert [client.do("get", key, None) for key in KEYS] == [None] * 20 + [b"new"] * 20


def test_a_refusal_that_comes_with_the_answer_to_a_read_counts_for_it() -> None:
    """Others took the write, and nobody waited for this node's answer to it."""
    nodes = store_nodes.Nodes("ab", **CACHE)
    client = Client(nodes)
    client.do("set", "k", b"old", None)
    first = nodes.map.sets(nodes.map.partition("k"))[0][0]
    nodes.refusing.add(first)
    Client(nodes, 2).do("set", "k", b"new", None)

    def refused(name: str, order: NodeRequest) -> None:
        if name == first:
            client.health.refused_write(name)

    nodes.before = refused
    assert client.do("get", "k", None) == b"new"
    client.health.accepted_write(first)
    assert client.do("get_many", ["k"]) == {"k": b"new"}


@pytest.mark.parametrize("names", ["a", "ab"])
def test_nodes_that_were_all_away_are_trusted_again_though_they_are_read(names: str) -> None:
    nodes = store_nodes.Nodes(names, **{**CACHE, "replicas": len(names)})
    client = Client(nodes)
    client.do("set", "k", b"v", None)
    for name in names:
        client.health.set_aside(name)
    reads = 0
    while not client.health.all_well:
        assert client.do("get", "k", None) == b"v"
        nodes.now_s += 0.1
        reads += 1
        assert reads < 15, "reads keep them from being trusted"


@pytest.mark.parametrize("names", ["ab", "abcd"])
def test_a_write_that_a_node_refuses_is_kept_as_a_hint_by_another(names: str) -> None:
    nodes = store_nodes.Nodes(names, **CACHE)
    client = Client(nodes)
    first = nodes.map.sets(nodes.map.partition("k"))[0][0]
    nodes.refusing.add(first)
    client.health.refused_write(first)
    client.do("set", "k", b"v", None)
    (maintainer,) = (name for name, order in nodes.asked if isinstance(order, StoreHints))
    assert maintainer != first
    ((kept, record),) = nodes.shelves[maintainer].do(ReadHints(first, 0, 10)).records
    assert (kept, record.value) == (RecordKey(nodes.map.partition("k"), b"k"), b"v")
    assert nodes.writes_to(first) == 1, "it is asked all the same: a full server takes deletions"


def test_a_node_counts_as_taking_writes_once_it_took_a_value() -> None:
    nodes = store_nodes.Nodes("ab", **CACHE)
    client = Client(nodes)
    for name in "ab":
        client.health.refused_write(name)
    client.do("delete", "k")
    assert client.health.refusing == {"a", "b"}, "a full server takes deletions as well"
    client.do("set", "k", b"v", None)
    assert not client.health.refusing


def test_a_node_that_refuses_is_read_last() -> None:
    health = NodeHealth("abc", now=lambda: 0.0, random=lambda: 0.5)
    health.refused_write("a")
    assert not health.all_well
    assert health.order("abc") == ["b", "c", "a"]
    assert health.quickest("abc")[-1] == "a"
    health.accepted_write("a")
    assert health.all_well
    assert health.missed_s("a") == 0.0
    health.refused_write("stranger")
    health.refused_write("b")
    health.update("ac")
    assert health.all_well


# -- what keepers do


@pytest.fixture(params=[CACHE, {}], ids=["cache", "strict"])
def map(request: pytest.FixtureRequest) -> StoreMap:
    return StoreMap.static({name: f"redis://{name}" for name in "abc"}, partitions=8, **request.param)


@pytest.fixture
def nodes(map: StoreMap) -> Nodes:
    nodes = Nodes("abc")
    serving(nodes, map)
    return nodes


def rounds(maintainer: StoreMaintainer, until: Callable[[], bool]) -> None:
    access = maintainer._access  # pyright: ignore[reportPrivateUsage]
    for _ in range(100):
        if until():
            return
        drive(maintainer.round())
        drive(access.sleep(1.0))
    raise AssertionError("it did not come to be so")


def missed_by(nodes: Nodes, map: StoreMap, name: str) -> list[str]:
    """Write keys that this node should have, to the others only."""
    keys = [key for key in KEYS if name in map.sets(map.partition(key))[0]]
    for key in keys:
        put(nodes, map, key, b"new", 2, *{one for one in map.sets(map.partition(key))[0] if one != name})
    return keys


def test_a_node_that_refused_writes_is_read_last_until_it_has_what_it_missed(nodes: Nodes, map: StoreMap) -> None:
    maintainer = StoreMaintainer(MemoryAccess(nodes, map))
    health = maintainer._access.health  # pyright: ignore[reportPrivateUsage]
    drive(maintainer.round())
    nodes.refusing.add("a")
    drive(maintainer.round())
    assert health.is_suspect("a")
    keys = missed_by(nodes, map, "a")
    nodes.refusing.clear()
    drive(maintainer.round())
    assert nodes.state("a") == BEHIND, "so that every client reads it last, and not only this one"
    rounds(maintainer, lambda: nodes.state("a") == SERVING)
    assert {nodes.record("a", map, key).value for key in keys} == {b"new"}
    before = len(nodes.done)
    for _ in range(20):
        drive(maintainer.round())
        nodes.now_s += 1.0
    assert not [order for _, order in nodes.done[before:] if isinstance(order, SumRecords)], "once is enough"


def test_a_node_that_changes_its_mind_all_the_time_is_not_compared_all_the_time(nodes: Nodes, map: StoreMap) -> None:
    maintainer = StoreMaintainer(MemoryAccess(nodes, map))
    for second in range(200):
        nodes.refusing ^= {"a"}
        drive(maintainer.round())
        nodes.now_s += 1.0 + second % 2
    assert not [order for _, order in nodes.done if isinstance(order, SumRecords)]
    nodes.refusing.clear()
    since = nodes.now_s
    rounds(maintainer, lambda: nodes.state("a") == SERVING)
    assert nodes.now_s - since >= STEADY_MS / 1000


def test_a_node_that_refuses_holds_up_no_repair_of_the_others(nodes: Nodes, map: StoreMap) -> None:
    maintainer = StoreMaintainer(MemoryAccess(nodes, map))
    drive(maintainer.round())
    keys = missed_by(nodes, map, "b")
    nodes.refusing.add("a")
    nodes.now_s += GRACE_MS / 1000 / 4
    both = [key for key in keys if "c" in map.sets(map.partition(key))[0]]
    assert both
    for _ in range(GRACE_MS // 6000):
        drive(maintainer.round())
        nodes.now_s += 1.0
        if all(nodes.record("b", map, key).value == b"new" for key in both):
            return
    raise AssertionError("the two others are not alike")


def test_no_node_counts_as_behind_if_all_are_full(nodes: Nodes, map: StoreMap) -> None:
    """None took what the others refused, so that reads go on as ever."""
    maintainer = StoreMaintainer(MemoryAccess(nodes, map))
    nodes.refusing.update("abc")
    for _ in range(5):
        drive(maintainer.round())
        nodes.now_s += 1.0
    assert {nodes.state(name) for name in "abc"} == {SERVING}


def test_nothing_is_sent_to_a_node_that_would_refuse_it(nodes: Nodes, map: StoreMap) -> None:
    maintainer = StoreMaintainer(MemoryAccess(nodes, map))
    drive(maintainer.round())
    key = next(key for key in KEYS if "a" in map.sets(map.partition(key))[0])
    put(nodes, map, key, b"new", nodes.now_ms() * 1000, "b")
    nodes.do("b", StoreHints(map.origin, "a", [(place(map, key), nodes.record("b", map, key))]))
    nodes.refusing.add("a")
    refused: list[NodeRequest] = []
    nodes.before = lambda name, order: (
        refused.append(order) if name == "a" and isinstance(order, WriteRecords) else None
    )
    for _ in range(60):
        drive(maintainer.round())
        nodes.now_s += 1.0
    assert refused == []
    assert maintainer._access.health.is_suspect("a")  # pyright: ignore[reportPrivateUsage]
    nodes.refusing.clear()
    rounds(maintainer, lambda: nodes.record("a", map, key).value == b"new" and nodes.state("a") == SERVING)


def test_a_caches_node_that_took_no_writes_for_too_long_gives_only_misses(nodes: Nodes, map: StoreMap) -> None:
    """Others may have forgotten what was deleted since, and it cannot even be told to begin anew."""

    class Slow(MemoryAccess):
        async def sleep(self, delay_s: float) -> None:
            await super().sleep(60.0)

    access = Slow(nodes, map)
    maintainer = StoreMaintainer(access)
    key = next(key for key in (b"k%d" % number for number in range(100)) if map.sets(map.partition(key))[0][0] == "a")
    registers = RegisterProtocol(map, access.health, wall_ms=access.now_ms, random=access.random)
    nodes.run(registers.set(WriteItem(key, b"old"), access.now() + 2))
    nodes.refusing.add("a")
    began = nodes.now_s

    def goes_on(name: str, order: NodeRequest) -> None:
        maintainer.closing = nodes.now_s - began > GRACE_MS / 1000

    nodes.before = goes_on
    drive(maintainer.run())
    assert not access.health.barred
    assert nodes.run(registers.get(key, access.now() + 2)).value == b"old"
    if not map.strict:
        nodes.down.update("bc")
        assert nodes.run(registers.get(key, access.now() + 2)).value is None


@pytest.mark.parametrize("options", [CACHE, {}], ids=["cache", "strict"])
def test_a_barred_node_has_no_vote(options: dict[str, int]) -> None:
    nodes = store_nodes.Nodes("abc", **options)
    client = Client(nodes)
    client.do("set", "k", b"v", None)
    names = nodes.map.sets(nodes.map.partition("k"))[0]
    client.health.barred = {names[0]: Unavailable(f"node {names[0]} has old values")}
    nodes.asked.clear()
    assert client.do("get", "k", None) == b"v"
    client.do("set", "k", b"w", None)
    if not options:
        assert client.do("cas", "k", b"x", None, None) is None
    assert names[0] not in {name for name, _ in nodes.asked}
    nodes.down.add(names[1])
    with pytest.raises(Unavailable, match=f"node {names[0]} has old values"):
        client.do("get", "k", None)
