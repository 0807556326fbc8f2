"""A scan finds each key, and counts it once, though nodes fail or change meanwhile."""

from typing import Any

import pytest

from holdfast.errors import Unavailable
from holdfast.store.client import bulk, scan
from holdfast.store.client.scan import KeyScan
from holdfast.store.data.map import StoreMap
from holdfast.store.data.requests import NodeRequest, Round, ScanRecords
from tests.support.store_access import MemoryAccess, Nodes, drive, put, serving

KEYS = [f"k{number}" for number in range(60)]


@pytest.fixture(autouse=True)
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scan, "PAGE", 7)


@pytest.fixture
def nodes() -> Nodes:
    return Nodes()


def access_to(nodes: Nodes, **numbers: int) -> MemoryAccess:
    map = StoreMap("s", "id", nodes.add(*"abcde"), partitions=16, **numbers)
    serving(nodes, map)
    for number, key in enumerate(KEYS):
        put(nodes, map, key, b"v", number + 1)
    nodes.done.clear()
    return MemoryAccess(nodes, map)


def found(access: MemoryAccess, prefix: bytes = b"") -> list[bytes]:
    keys: list[bytes] = []
    one = KeyScan(access, prefix)
    while not one.done:
        keys += [key.key for key in drive(access.execute(one.next_page())).keys]
    return keys


def put_on_quorums(nodes: Nodes, map: StoreMap, keys: list[str], value: bytes | None, counter: int) -> None:
    """Write each key to as few of its nodes as an acknowledged write needs, and not always to the same ones."""
    for number, key in enumerate(keys):
        names = map.sets(map.partition(key))[0]
        put(nodes, map, key, value, counter, *(names[(number + step) % len(names)] for step in range(map.write)))


def after(nodes: Nodes, scans: int, event: Any) -> None:
    """Let something happen before a node gets the request for a certain page."""
    left = [scans]

    def before(_: str, order: NodeRequest) -> None:
        if isinstance(order, ScanRecords):
            left[0] -= 1
            if left[0] == 0:
                event()

    nodes.before = before


@pytest.mark.parametrize(
    "numbers", [{}, {"replicas": 2, "write": 1, "read": 1}, {"replicas": 5, "write": 3, "read": 3}, {"write": 3}]
)
def test_each_key_comes_once(nodes: Nodes, numbers: dict[str, int]) -> None:
    access = access_to(nodes, **numbers)
    assert sorted(found(access)) == sorted(map(str.encode, KEYS))
    assert sorted(found(access, b"k1")) == sorted(key.encode() for key in KEYS if key.startswith("k1"))


def test_a_key_that_only_a_write_quorum_has_is_found_wherever_it_is(nodes: Nodes) -> None:
    access = access_to(nodes)
    new = [f"new {key}" for key in KEYS]
    put_on_quorums(nodes, access.map, new, b"v", 1000)
    assert sorted(found(access, b"new")) == sorted(map(str.encode, new))


@pytest.mark.parametrize(
    "numbers", [{}, {"replicas": 2, "write": 1, "read": 1}, {"replicas": 5, "write": 3, "read": 3}]
)
def test_the_newest_record_decides_though_a_node_has_missed_it(nodes: Nodes, numbers: dict[str, int]) -> None:
    access = access_to(nodes, **numbers)
    put_on_quorums(nodes, access.map, KEYS, None, 1000)
    assert found(access) == [], "some nodes have missed the deletions"
    for key in KEYS:
        put(nodes, access.map, key, None, 1001)
    put_on_quorums(nodes, access.map, KEYS, b"again", 1002)
    assert sorted(found(access)) == sorted(map(str.encode, KEYS)), "some nodes still have the tombstones"


@pytest.mark.parametrize("scans", range(2, 20, 3))
def test_keys_are_counted_once_though_nodes_are_repaired_meanwhile(nodes: Nodes, scans: int) -> None:
    access = access_to(nodes)
    new = [f"new {key}" for key in KEYS]
    put_on_quorums(nodes, access.map, new, b"v", 1000)
    after(nodes, scans, lambda: [put(nodes, access.map, key, b"v", 1000) for key in new])
    assert drive(bulk.count_keys(access, b"new")) == len(new)  # type: ignore[arg-type]


@pytest.mark.parametrize("numbers", [{}, {"replicas": 2, "write": 1, "read": 1}])
@pytest.mark.parametrize("scans", range(1, 20, 3))
def test_keys_are_counted_once_though_a_node_fails_meanwhile(nodes: Nodes, numbers: dict[str, int], scans: int) -> None:
    access = access_to(nodes, **numbers)
    after(nodes, scans, lambda: nodes.down.add("a" if scans % 2 else "b"))
    assert drive(bulk.count_keys(access, b"")) == len(KEYS)  # type: ignore[arg-type]
    nodes.down.clear()
    after(nodes, scans, lambda: nodes.lose_memory("a"))
    assert set(found(access)) == set(map(str.encode, KEYS))


@pytest.mark.parametrize("scans", range(1, 20, 3))
def test_keys_are_counted_once_though_they_move_meanwhile(nodes: Nodes, scans: int) -> None:
    access = access_to(nodes)
    old = access.map

    def move() -> None:
        """All is done at once: the new nodes have the keys, and the old ones do not."""
        access.map = StoreMap("s", "id", {name: old.nodes[name] for name in "cde"}, partitions=16, epoch=3)
        for number, key in enumerate(KEYS):
            put(nodes, access.map, key, b"v", number + 1)
        for name in "ab":
            nodes.boxes[name].drop("records", b"")
            nodes.boxes[name]._spaces.pop("records", None)

    after(nodes, scans, move)
    assert drive(bulk.count_keys(access, b"")) == len(KEYS)  # type: ignore[arg-type]


def test_a_request_is_repeated_after_a_failed_connection_but_not_after_a_timeout() -> None:
    read = (ScanRecords(0, 1),)
    asking = scan.ask({"refused": read, "silent": read, "well": read})
    next(asking)
    again = asking.send({"refused": Unavailable("no connection"), "well": []})
    assert isinstance(again, Round)
    assert list(again.requests) == ["refused"]


def test_a_scan_that_could_miss_a_key_fails(nodes: Nodes) -> None:
    access = access_to(nodes)
    nodes.down.update("abc")
    with pytest.raises(Unavailable, match=r"cannot list all keys, because too few nodes answer; .*connection refused"):
        found(access)
