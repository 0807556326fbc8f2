"""Changes of nodes while the store is in use: no write is lost, and no data move without need."""

from dataclasses import replace
from typing import Any

import pytest

from holdfast.errors import Misuse, Unavailable
from holdfast.store.data.floor import NodeFloor
from holdfast.store.data.map import Server, Servers, StoreMap
from holdfast.store.data.record import GRACE_MS, Record, WriteStamp
from holdfast.store.data.requests import CLIENT_OUTDATED, NodeRefusal, NodeRequest, ProbeNode, ScanRecords, WriteRecords
from holdfast.store.maintenance import changes
from holdfast.store.maintenance.mover import DataMover
from tests.support.store_access import MemoryAccess, MemoryMapCell, Nodes, drive, place, put, serving

KEYS = [f"key-{number}" for number in range(100)]


class Crash(Exception):
    """The mover's process was killed."""


@pytest.fixture
def nodes() -> Nodes:
    return Nodes()


def founded(nodes: Nodes, replicas: int = 3, write: int = 2, read: int = 2) -> StoreMap:
    servers = {name: Server(f"redis://{name}") for name in nodes.boxes}
    map = StoreMap("store", "of-a-cell", servers, replicas, write, read, partitions=32)
    serving(nodes, map)
    return map


def change_to(nodes: Nodes, map: StoreMap, after: Servers, **options: Any) -> tuple[StoreMap, DataMover]:
    book = MemoryMapCell(map)
    mover = DataMover(MemoryAccess(nodes, map), book, wall=lambda: nodes.now_s, **options)
    drive(mover.begin(after))
    drive(mover.carry_out())
    return book.map, mover


def one_more(nodes: Nodes, map: StoreMap, name: str = "f") -> Servers:
    nodes.add(name)
    return changes.add_node(map.nodes, name, Server(f"redis://{name}"))


def set_of(map: StoreMap, key: str) -> set[str]:
    (kept,) = map.sets(map.partition(key))
    return set(kept)


def all_there(nodes: Nodes, map: StoreMap, value: bytes = b"x") -> bool:
    return all(nodes.holders(map, key) == dict.fromkeys(set_of(map, key), value) for key in KEYS)


def test_a_node_that_joins_gets_its_share_and_nothing_else_moves(nodes: Nodes) -> None:
    before = founded(nodes)
    for key in KEYS:
        put(nodes, before, key, b"x", 1)
    after = one_more(nodes, before)
    plan = changes.plan(before, after)
    map, mover = change_to(nodes, before, after)
    assert map == before.begun(after).finished()
    assert all_there(nodes, map)
    assert mover.copies == sum("f" in set_of(map, key) for key in KEYS) > 0
    assert sum(step.size for step in plan.steps) == sum("f" in map.sets(p)[0] for p in range(32))


def test_a_dead_node_is_removed_and_others_have_its_copies(nodes: Nodes) -> None:
    before = founded(nodes)
    for key in KEYS:
        put(nodes, before, key, b"x", 1)
    nodes.down.add("c")
    map, _ = change_to(nodes, before, changes.remove_node(before.nodes, "c"))
    del nodes.boxes["c"]
    assert "c" not in map.nodes
    assert all_there(nodes, map)


def test_a_drained_node_keeps_nothing_and_stays_on_the_list(nodes: Nodes) -> None:
    before = founded(nodes)
    for key in KEYS:
        put(nodes, before, key, b"x", 1)
    map, _ = change_to(nodes, before, changes.set_weight(before.nodes, "c", 0))
    assert "c" in map.nodes
    assert all_there(nodes, map)
    back, _ = change_to(nodes, map, changes.set_weight(map.nodes, "c", 1))
    assert all_there(nodes, back)
    assert any("c" in set_of(back, key) for key in KEYS)


def test_deletions_and_lifetimes_are_kept(nodes: Nodes) -> None:
    before = founded(nodes)
    for key in KEYS:
        put(nodes, before, key, b"x", 1, expires_ms=nodes.now_ms() + 60_000)
    for key in KEYS[::2]:
        put(nodes, before, key, None, 2, *sorted(set_of(before, key))[:2], expires_ms=nodes.now_ms())
    map, _ = change_to(nodes, before, one_more(nodes, before))
    for number, key in enumerate(KEYS):
        newest = max((nodes.record(name, map, key) for name in set_of(map, key)), key=lambda record: record.stamp)
        assert (newest.value is None) == (number % 2 == 0)
        assert newest.expires_ms
        if "f" in set_of(map, key):
            assert nodes.record("f", map, key) == newest


def test_writes_in_the_middle_of_the_move_are_kept(nodes: Nodes) -> None:
    before = founded(nodes)
    for key in KEYS:
        put(nodes, before, key, b"x", 1)
    after = one_more(nodes, before)
    moving = before.begun(after)
    left = list(KEYS)

    def write(name: str, order: NodeRequest) -> None:
        if isinstance(order, ScanRecords) and left and nodes.marker("f").epoch == moving.epoch:  # type: ignore[union-attr]
            key = left.pop()
            at = place(moving, key)
            for other in {name for kept in moving.sets(at.partition) for name in kept}:
                nodes.node_at(other).do(WriteRecords(moving.origin, [(at, Record(WriteStamp(0, 2, 1), b"y"))]))

    nodes.before = write
    map, _ = change_to(nodes, before, after)
    nodes.before = lambda name, order: None
    written = [key for key in KEYS if key not in left]
    assert written
    for key in KEYS:
        assert nodes.holders(map, key) == dict.fromkeys(set_of(map, key), b"y" if key in written else b"x")


def test_killed_at_any_step_another_goes_on_and_all_is_there() -> None:
    at = 0
    while True:
        nodes = Nodes("abcd")
        before = replace(founded(nodes), partitions=8)
        for key in KEYS[:20]:
            put(nodes, before, key, b"x", 1, *sorted(set_of(before, key))[:2])
        after = one_more(nodes, before)
        book = MemoryMapCell(before)
        left = at

        def dies(name: str, order: NodeRequest) -> None:
            nonlocal left
            left -= 1
            if left < 0:
                raise Crash

        nodes.before = dies
        access = MemoryAccess(nodes, before)
        try:
            drive(DataMover(access, book, wall=access.now).begin(after))
            drive(DataMover(access, book, wall=access.now).carry_out())
        except Crash:
            died = True
        else:
            died = False
        nodes.before = lambda name, order: None
        again = DataMover(MemoryAccess(nodes, book.map), book, wall=access.now)
        if book.map == before:
            drive(again.begin(after))
        drive(again.carry_out())
        assert book.map == before.begun(after).finished()
        for key in KEYS[:20]:
            assert len(set(nodes.holders(book.map, key)) & set_of(book.map, key)) >= 2, (at, key)
        if not died:
            return
        at += 1


def test_once_it_began_no_client_of_the_old_epoch_finds_a_quorum(nodes: Nodes) -> None:
    before = founded(nodes)
    book = MemoryMapCell(before)
    mover = DataMover(MemoryAccess(nodes, before), book, wall=lambda: nodes.now_s)
    drive(mover.begin(one_more(nodes, before)))

    def looks(name: str, order: NodeRequest) -> None:
        if isinstance(order, ScanRecords):
            nodes.before = lambda name, order: None
            for partition in range(before.partitions):
                refused = [
                    name
                    for name in before.sets(partition)[0]
                    if isinstance(answer := nodes.node_at(name).do(WriteRecords(before.origin, [])), NodeRefusal)
                    and answer.why == CLIENT_OUTDATED
                ]
                assert len(refused) >= 2
            raise Crash

    nodes.down.add("d")
    nodes.before = looks
    with pytest.raises(Crash):
        drive(mover.carry_out())


def test_a_node_that_was_not_told_of_the_epoch_is_not_read(nodes: Nodes) -> None:
    """It could take a write of the old epoch right afterwards, which then has its quorum and was not brought over."""
    before = founded(nodes)
    book = MemoryMapCell(before)
    mover = DataMover(MemoryAccess(nodes, before), book, wall=lambda: nodes.now_s, patience_s=2.0)
    drive(mover.begin(one_more(nodes, before)))

    def deaf(name: str, order: NodeRequest) -> None:
        if name == "c":
            assert not isinstance(order, ScanRecords) or not book.map.moving
            if not isinstance(order, ProbeNode):
                raise Unavailable("it did not arrive")

    nodes.before = deaf
    drive(mover.carry_out())
    assert book.map.finished() == book.map


def test_the_old_data_of_a_node_does_not_come_back_with_the_node(nodes: Nodes) -> None:
    before = founded(nodes)
    for key in KEYS:
        put(nodes, before, key, b"x", 1)
    with_c = before.nodes["c"]
    nodes.down.add("c")  # it cannot drop what it has as it goes
    map, _ = change_to(nodes, before, changes.remove_node(before.nodes, "c"))
    for key in KEYS:
        put(nodes, map, key, None, 2, expires_ms=nodes.now_ms())
    nodes.now_s += 2 * GRACE_MS / 1000
    nodes.down.clear()
    map, _ = change_to(nodes, map, changes.add_node(map.nodes, "c", with_c))
    assert not any(nodes.holders(map, key) for key in KEYS)
    assert nodes.state("c") == "serving"


def test_a_partition_whose_source_lost_its_memory_in_the_middle_is_read_again(nodes: Nodes) -> None:
    before = founded(nodes)
    for key in KEYS:
        put(nodes, before, key, b"x", 1, *sorted(set_of(before, key))[:2])
    scans = 0

    def loses(name: str, order: NodeRequest) -> None:
        nonlocal scans
        scans += isinstance(order, ScanRecords) and nodes.marker("f") is not None
        if scans == 3 and name == "b":
            nodes.before = lambda name, order: None
            nodes.lose_memory("b")

    nodes.before = loses
    map, _ = change_to(nodes, before, one_more(nodes, before))
    for key in KEYS:
        assert len([name for name in nodes.holders(map, key) if name in set_of(map, key)]) >= 1


def test_a_new_node_that_dies_in_the_middle_does_not_hold_up_the_change(nodes: Nodes) -> None:
    before = founded(nodes)
    for key in KEYS:
        put(nodes, before, key, b"x", 1, *sorted(set_of(before, key))[:2])
    book = MemoryMapCell(before)
    mover = DataMover(MemoryAccess(nodes, before), book, wall=lambda: nodes.now_s)
    drive(mover.begin(one_more(nodes, before)))
    nodes.down.add("f")
    drive(mover.carry_out())
    assert not book.map.moving
    for key in KEYS:  # as many have it as have to for a quorum
        assert len(set(nodes.holders(book.map, key)) & set_of(book.map, key) - {"f"}) >= 2


def test_a_cache_can_go_on_without_a_dead_node(nodes: Nodes) -> None:
    before = founded(nodes, replicas=2, write=1, read=1)
    for key in KEYS:
        put(nodes, before, key, b"x", 1)
    nodes.down.add("c")
    map, _ = change_to(nodes, before, changes.remove_node(before.nodes, "c"))
    del nodes.boxes["c"]
    assert all_there(nodes, map)


def test_a_change_does_not_begin_with_a_node_that_does_not_answer(nodes: Nodes) -> None:
    before = founded(nodes)
    after = one_more(nodes, before)
    nodes.down.add("f")
    book = MemoryMapCell(before)
    with pytest.raises(Unavailable, match="node f does not answer"):
        drive(DataMover(MemoryAccess(nodes, before), book, wall=lambda: nodes.now_s).begin(after))
    assert not book.written


def test_a_node_of_another_store_is_refused(nodes: Nodes) -> None:
    before = founded(nodes)
    after = one_more(nodes, before)
    serving(nodes, StoreMap("other", "another", {"f": after["f"]}, replicas=1, write=1, read=1))
    book = MemoryMapCell(before)
    with pytest.raises(Misuse, match="node f, because that node keeps the data of another store"):
        drive(DataMover(MemoryAccess(nodes, before), book, wall=lambda: nodes.now_s).begin(after))
    assert not book.written


def test_a_move_that_does_not_get_on_says_why_and_is_gone_on_with_later(nodes: Nodes) -> None:
    before = founded(nodes)
    for key in KEYS:
        put(nodes, before, key, b"x", 1)
    book = MemoryMapCell(before)
    mover = DataMover(MemoryAccess(nodes, before), book, wall=lambda: nodes.now_s, patience_s=3.0)
    drive(mover.begin(one_more(nodes, before)))
    nodes.down.update("ab")
    with pytest.raises(
        Unavailable,
        match=r"cannot continue .*, because a.* did not confirm it, .* too few nodes have received .* \(version 2\)",
    ):
        drive(mover.carry_out())
    nodes.down.clear()
    drive(mover.carry_out())
    assert all_there(nodes, book.map)


@pytest.mark.parametrize(
    ("made", "told"),
    [
        (lambda servers: changes.add_node(servers, "a", Server("redis://z")), "already"),
        (lambda servers: changes.remove_node(servers, "z"), "no node 'z'"),
        (lambda servers: changes.set_weight(servers, "z", 2), "no node 'z'"),
        (lambda servers: changes.set_weight(servers, "z", 0), "no node 'z'"),
    ],
)
def test_a_change_that_makes_no_sense_is_refused(nodes: Nodes, made: object, told: str) -> None:
    map = founded(nodes)
    with pytest.raises(Misuse, match=told):
        made(map.nodes)  # type: ignore[operator]


def test_too_few_nodes_left_are_refused_before_anything_is_done(nodes: Nodes) -> None:
    map = founded(nodes)
    after = map.nodes
    for name in "abc":
        after = changes.remove_node(after, name)
    with pytest.raises(Misuse, match="3 replicas need at least 3 nodes"):
        changes.plan(map, after)


def test_progress_is_told(nodes: Nodes) -> None:
    before = founded(nodes)
    for key in KEYS:
        put(nodes, before, key, b"x", 1)
    book = MemoryMapCell(before)
    mover = DataMover(MemoryAccess(nodes, before), book, wall=lambda: nodes.now_s)
    drive(mover.begin(one_more(nodes, before)))
    assert book.progress is not None
    assert book.progress.done == 0 < book.progress.of
    drive(mover.carry_out())
    assert book.progress.done == book.progress.of == mover.partitions > 0
    assert book.progress.copies == mover.copies


def test_no_node_that_evicts_keys_joins_a_strict_store(nodes: Nodes) -> None:
    before = founded(nodes)
    after = one_more(nodes, before)
    nodes.evicting["f"] = "allkeys-lru"
    with pytest.raises(Misuse, match=r"node f .*set maxmemory-policy noeviction"):
        change_to(nodes, before, after)
    assert nodes.marker("f") is None
    nodes.evicting.clear()
    assert "f" in change_to(nodes, before, after)[0].nodes


def test_a_change_goes_on_after_a_node_got_another_url_in_the_middle(nodes: Nodes) -> None:
    before = founded(nodes)
    for key in KEYS:
        put(nodes, before, key, b"x", 1)
    cell = MemoryMapCell(before)
    after = one_more(nodes, before)
    drive(DataMover(MemoryAccess(nodes, before), cell, wall=lambda: nodes.now_s).begin(after))
    cell.map = cell.map.with_urls({"a": "redis://elsewhere", "f": "redis://f:7000"})
    drive(DataMover(MemoryAccess(nodes, cell.map), cell, wall=lambda: nodes.now_s).carry_out())
    assert not cell.map.moving
    assert (cell.map.nodes["a"].url, cell.map.nodes["f"].url) == ("redis://elsewhere", "redis://f:7000")
    assert cell.map.epoch == before.epoch + 3
    assert all_there(nodes, cell.map)


def test_the_new_nodes_get_the_floor_of_a_purge_that_ended_as_the_change_began() -> None:
    nodes = Nodes("abc")
    map = founded(nodes)
    mover = DataMover(MemoryAccess(nodes, map), MemoryMapCell(map), wall=lambda: nodes.now_s)
    drive(mover.begin(nodes.add(*"def")))
    floor = NodeFloor(5, 5, {"gone": 3})
    for name in "abc":
        nodes.boxes[name].put("node", b"floor", floor.pack(), 0)
    drive(mover.carry_out())
    assert [nodes.do(name, ProbeNode(map.origin)).floor for name in "def"] == [floor] * 3


@pytest.mark.parametrize(("old", "new", "quorum"), [("abc", "de", 2), ("a", "d", 1)])
def test_new_nodes_that_lose_their_memory_together_are_filled_by_the_mover(old: str, new: str, quorum: int) -> None:
    nodes = Nodes(old)
    map = founded(nodes, len(old), quorum, quorum)
    for key in KEYS:
        put(nodes, map, key, b"v", 1)
    book = MemoryMapCell(map)
    mover = DataMover(MemoryAccess(nodes, map), book, wall=lambda: nodes.now_s)
    drive(mover.begin({**map.nodes, **nodes.add(*new)}))
    nodes.lose_memory(*new)
    drive(mover.carry_out())
    assert all(nodes.holders(book.map, key) == dict.fromkeys(set_of(book.map, key), b"v") for key in KEYS)
