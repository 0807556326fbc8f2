"""Anti-entropy: replicas get the records that they lack, and no write that a fence refused comes back."""

from collections.abc import Sequence
from dataclasses import replace

import pytest

from holdfast.errors import Misuse, Unavailable
from holdfast.store.data.map import StoreMap
from holdfast.store.data.record import GRACE_MS, NONE, Record, WriteStamp
from holdfast.store.data.requests import RaiseFence, ReadHints, ReadRecords, StoreHints, WriteRecords
from holdfast.store.maintenance.repair import PAGE, CopyJob, CopyPage, copy_page, deliver_page, drop_page
from holdfast.store.maintenance.sending import MapOutdated
from tests.support.store_access import MemoryAccess, Nodes, place, put, serving

THREE = {name: f"redis://{name}" for name in "abc"}


@pytest.fixture
def map() -> StoreMap:
    return StoreMap.static(THREE, partitions=16)


@pytest.fixture
def nodes(map: StoreMap) -> Nodes:
    nodes = Nodes("abc")
    serving(nodes, map)
    return nodes


def copy(nodes: Nodes, map: StoreMap, sources: Sequence[str], targets: Sequence[str]) -> CopyPage:
    everywhere = range(map.partitions)
    job = CopyJob(map, dict.fromkeys(everywhere, sources), dict.fromkeys(everywhere, targets), MemoryAccess(nodes, map))
    total = CopyPage(0)
    for source in sources:
        cursor = 0
        while True:
            done = nodes.run(copy_page(job, source, cursor))
            total = CopyPage(0, total.sent + done.sent, total.size + done.size)
            cursor = done.cursor
            if not cursor:
                break
    return total


def test_a_target_gets_the_newest_of_all_sources_with_its_expiry_and_each_record_once(
    nodes: Nodes, map: StoreMap
) -> None:
    count = 3 * PAGE
    for number in range(count):
        put(nodes, map, f"old-{number}", b"old", 1, "a", "b")
        put(nodes, map, f"new-{number}", b"old", 1, "a")
        put(nodes, map, f"new-{number}", b"new", 2, "b", expires_ms=nodes.now_ms() + 10_000)
    done = copy(nodes, map, "ab", "c")
    assert done.sent == 2 * count
    for number in range(count):
        assert nodes.record("c", map, f"old-{number}") == Record(WriteStamp(0, 1, 7), b"old")
        assert nodes.record("c", map, f"new-{number}") == nodes.record("b", map, f"new-{number}")
    assert copy(nodes, map, "ab", "c").sent == 0


def test_a_copy_does_not_replace_a_newer_record_on_its_target(nodes: Nodes, map: StoreMap) -> None:
    put(nodes, map, "k", b"old", 1, "a", "b")
    put(nodes, map, "k", b"later", 5, "c")
    assert copy(nodes, map, "ab", "c").sent == 0
    assert nodes.record("c", map, "k").value == b"later"


def test_a_deletion_is_copied_as_one(nodes: Nodes, map: StoreMap) -> None:
    put(nodes, map, "k", b"old", 1)
    put(nodes, map, "k", None, 2, "a", "b", expires_ms=nodes.now_ms())
    copy(nodes, map, "ab", "c")
    assert nodes.record("c", map, "k") == nodes.record("a", map, "k")
    assert nodes.record("c", map, "k").stamp == (0, 2, 7)


def test_large_values_go_a_few_at_a_time(nodes: Nodes, map: StoreMap) -> None:
    for number in range(20):
        put(nodes, map, f"k{number}", bytes(400_000), 1, "a", "b")
    copy(nodes, map, "ab", "c")
    sizes = [len(order.records) for name, order in nodes.done if name == "c" and isinstance(order, WriteRecords)]
    assert sum(sizes[-3:]) <= 9
    assert len(nodes.holders(map, "k19")) == 3


def test_a_fence_comes_along_with_what_was_chosen_under_it(nodes: Nodes, map: StoreMap) -> None:
    put(nodes, map, "k", b"chosen", 1, "a", "b")
    fence = WriteStamp(0, 9, 1)
    for name in "ab":
        nodes.do(name, RaiseFence(map.origin, place(map, "k"), fence))
    copy(nodes, map, "ab", "c")
    assert nodes.record("c", map, "k") == Record(WriteStamp(0, 1, 7), b"chosen", fence=fence)


def test_a_write_that_a_fence_may_have_refused_is_settled_above_it_before_it_is_copied(
    nodes: Nodes, map: StoreMap
) -> None:
    """One node took it, the others promised not to. Raw copies would make it a quorum below the fence, behind the back
    of whoever raised that."""
    put(nodes, map, "k", b"before", 1)
    fence = WriteStamp(0, 9, 1)
    for name in "bc":
        nodes.do(name, RaiseFence(map.origin, place(map, "k"), fence))
    put(nodes, map, "k", b"late", 5)
    assert nodes.holders(map, "k") == {"a": b"late", "b": b"before", "c": b"before"}
    nodes.lose_memory("c")
    serving(nodes, map)
    copy(nodes, map, "ab", "c")
    records = [nodes.record(name, map, "k") for name in "abc"]
    assert records[0].stamp > fence
    assert records[0] == records[1] == records[2]
    assert records[0].fence == records[0].stamp


def test_a_fence_on_the_target_does_not_keep_out_what_was_acknowledged_before(nodes: Nodes, map: StoreMap) -> None:
    put(nodes, map, "k", b"acknowledged", 1, "a", "b")
    nodes.do("c", RaiseFence(map.origin, place(map, "k"), WriteStamp(0, 9, 1)))
    copy(nodes, map, "ab", "c")
    assert nodes.record("c", map, "k").value == b"acknowledged"


def test_a_fence_where_nothing_was_written_yet_is_copied(nodes: Nodes, map: StoreMap) -> None:
    for name in "ab":
        nodes.do(name, RaiseFence(map.origin, place(map, "k"), WriteStamp(3, 9, 1)))
    copy(nodes, map, "ab", "c")
    assert nodes.record("c", map, "k") == Record(NONE, None, fence=WriteStamp(3, 9, 1))


def test_a_write_between_the_look_and_the_copy_is_not_put_below_a_fence(nodes: Nodes, map: StoreMap) -> None:
    put(nodes, map, "k", b"old", 1, "a", "b")
    at = place(map, "k")

    def meanwhile(name: str, order: object) -> None:
        if isinstance(order, ReadRecords) and not order.heads:
            nodes.before = lambda name, order: None
            nodes.do("a", WriteRecords(map.origin, [(at, Record(WriteStamp(0, 5, 3), b"meanwhile"))]))
            for other in "ab":
                nodes.do(other, RaiseFence(map.origin, at, WriteStamp(0, 7, 2)))

    nodes.before = meanwhile
    copy(nodes, map, "ab", "c")
    assert nodes.record("c", map, "k").stamp > (0, 7, 2)


@pytest.mark.parametrize("is_cache", [False, True])
def test_hints_are_delivered_and_forgotten(nodes: Nodes, map: StoreMap, is_cache: bool) -> None:
    map = replace(map, write=1, read=1) if is_cache else map
    kept = [(place(map, f"k{number}"), Record(WriteStamp(0, nodes.now_ms() * 1000, 1), b"x")) for number in range(5)]
    old = Record(WriteStamp(0, (nodes.now_ms() - GRACE_MS) * 1000, 1), b"may have been deleted since")
    nodes.do("a", StoreHints(map.origin, "c", [*kept, (place(map, "old"), old)]))
    if not is_cache:
        nodes.do("b", WriteRecords(map.origin, kept))
    sources = dict.fromkeys(range(map.partitions), ("a", "b"))
    job = CopyJob(map, sources, dict.fromkeys(sources, ("c",)), MemoryAccess(nodes, map))
    done = nodes.run(deliver_page(job, "a", "c", 0))
    assert (done.sent, nodes.holders(map, "old")) == (5, {})
    assert all(nodes.record("c", map, f"k{number}").value == b"x" for number in range(5))
    assert not nodes.do("a", ReadHints("c", 0, PAGE)).records


def test_hints_for_a_node_that_left_are_forgotten(nodes: Nodes, map: StoreMap) -> None:
    nodes.do("a", StoreHints(map.origin, "gone", [(place(map, "k"), Record(WriteStamp(0, 3, 1), b"x"))]))
    job = CopyJob(map, {}, {}, MemoryAccess(nodes, map))
    assert nodes.run(deliver_page(job, "a", "gone", 0)).sent == 0
    assert not nodes.do("a", ReadHints("gone", 0, PAGE)).records


def test_clearing_drops_what_is_not_kept_and_nothing_else(nodes: Nodes, map: StoreMap) -> None:
    for number in range(50):
        put(nodes, map, f"k{number}", b"x", 1)
    nodes.run(drop_page(map, "a", lambda partition: partition % 2 == 0, 0))
    for number in range(50):
        kept = map.partition(f"k{number}") % 2 == 0
        assert ("a" in nodes.holders(map, f"k{number}")) is kept


def test_a_copy_fails_under_an_old_map_and_on_a_node_of_another_store(nodes: Nodes, map: StoreMap) -> None:
    put(nodes, map, "k", b"x", 1, "a", "b")
    later = map.begun(map.nodes)
    nodes.do("b", WriteRecords(later.origin, []))
    with pytest.raises(MapOutdated):
        copy(nodes, map, "ab", "c")
    nodes.lose_memory("c")
    serving(nodes, StoreMap.static(THREE, name="other"))
    with pytest.raises(Misuse, match="node c keeps the data of another store"):
        copy(nodes, map, "a", "c")


def test_a_node_that_is_down_or_lost_its_memory_is_named(nodes: Nodes, map: StoreMap) -> None:
    put(nodes, map, "k", b"x", 1, "a", "b")
    nodes.down.add("b")
    with pytest.raises(Unavailable, match="node b"):
        copy(nodes, map, "ab", "c")
    nodes.down.clear()
    nodes.lose_memory("c")
    with pytest.raises(Unavailable, match="node c lost its data"):
        copy(nodes, map, "ab", "c")
