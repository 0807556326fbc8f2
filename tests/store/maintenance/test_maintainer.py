"""The maintainer: nodes that are new, restarted or empty serve again once they have all their data."""

from collections.abc import Callable
from itertools import count

import pytest

from holdfast.errors import Unavailable
from holdfast.store.data import marker as markers
from holdfast.store.data.map import Server, StoreMap
from holdfast.store.data.marker import BEHIND, EMPTY, NEW, SERVING, new_incarnation
from holdfast.store.data.record import GRACE_MS, Record, WriteStamp
from holdfast.store.data.requests import ChangeState, JoinStore, NodeRequest, StoreHints, SumRecords, WriteRecords
from holdfast.store.maintenance.maintainer import StoreMaintainer
from holdfast.store.maintenance.node_states import accept_loss
from tests.support.store_access import MemoryAccess, Nodes, drive, place, put, serving

FIVE = {name: f"redis://{name}" for name in "abcde"}
KEYS = [f"key-{number}" for number in range(60)]


@pytest.fixture
def map() -> StoreMap:
    return StoreMap.static(FIVE, partitions=32)


@pytest.fixture
def nodes() -> Nodes:
    return Nodes()


@pytest.fixture
def maintainer(nodes: Nodes, map: StoreMap) -> StoreMaintainer:
    return StoreMaintainer(MemoryAccess(nodes, map))


def rounds(maintainer: StoreMaintainer, until: Callable[[], bool], most: int = 400) -> None:
    """Rounds of care, a second apart, until it is so."""
    access = maintainer._access  # pyright: ignore[reportPrivateUsage]
    for _ in range(most):
        if until():
            return
        drive(maintainer.round())
        drive(access.sleep(1.0))
    raise AssertionError("it did not come to be so")


def all_serve(nodes: Nodes) -> Callable[[], bool]:
    return lambda: all(nodes.state(name) == SERVING for name in nodes.boxes)


def fill(nodes: Nodes, map: StoreMap, value: bytes = b"x", counter: int = 1) -> None:
    for key in KEYS:
        put(nodes, map, key, value, counter)


def kept_by(nodes: Nodes, map: StoreMap, name: str) -> dict[str, bytes | None]:
    return {key: nodes.record(name, map, key).value for key in KEYS if name in map.sets(map.partition(key))[0]}


def test_a_new_list_of_new_servers_is_a_store_after_one_look(nodes: Nodes, maintainer: StoreMaintainer) -> None:
    drive(maintainer.round())
    assert all_serve(nodes)()


def test_a_new_list_is_no_store_before_all_servers_were_there_once(nodes: Nodes, maintainer: StoreMaintainer) -> None:
    nodes.down.add("c")
    for _ in range(10):
        drive(maintainer.round())
        drive(maintainer._access.sleep(1.0))  # pyright: ignore[reportPrivateUsage]
    assert {nodes.state(name) for name in "abde"} == {""}, "another list would be refused by whom this one had marked"
    nodes.down.clear()
    rounds(maintainer, all_serve(nodes))


def test_a_list_that_names_another_stores_node_leaves_the_others_alone(nodes: Nodes, map: StoreMap) -> None:
    drive(StoreMaintainer(MemoryAccess(nodes, map)).round())
    mistaken = StoreMap.static({"a": FIVE["a"], **{name: f"redis://{name}" for name in nodes.add("x", "y")}})
    drive(StoreMaintainer(MemoryAccess(nodes, mistaken)).round())
    assert (nodes.state("x"), nodes.state("y")) == ("", "")


def test_a_store_in_a_cell_is_not_founded_by_a_maintainer(nodes: Nodes) -> None:
    map = StoreMap("store", "of-a-cell", {name: Server(url) for name, url in FIVE.items()}, partitions=32)
    maintainer = StoreMaintainer(MemoryAccess(nodes, map))
    for _ in range(20):
        drive(maintainer.round())
        drive(maintainer._access.sleep(1.0))  # pyright: ignore[reportPrivateUsage]
    assert {nodes.state(name) for name in FIVE} == {EMPTY}


def test_a_delayed_founding_does_not_let_a_node_serve_that_lost_its_memory_since(nodes: Nodes, map: StoreMap) -> None:
    for name in FIVE:
        nodes.do(name, JoinStore(map.origin, EMPTY, new_incarnation(name, NEW, "1")))
    slow = StoreMaintainer(MemoryAccess(nodes, map))

    def meanwhile(name: str, order: NodeRequest) -> None:
        if isinstance(order, ChangeState):  # the first of the slow one's
            nodes.before = lambda name, order: None
            drive(StoreMaintainer(MemoryAccess(nodes, map, seed=2)).round())
            fill(nodes, map)
            nodes.lose_memory("c")
            drive(StoreMaintainer(MemoryAccess(nodes, map, seed=3)).round())

    nodes.before = meanwhile
    drive(slow.round())
    assert nodes.state("c") == EMPTY


def test_a_node_that_lost_its_memory_serves_again_with_all_it_had(
    nodes: Nodes, map: StoreMap, maintainer: StoreMaintainer
) -> None:
    drive(maintainer.round())
    fill(nodes, map)
    had = kept_by(nodes, map, "b")
    nodes.lose_memory("b")
    rounds(maintainer, lambda: nodes.state("b") == EMPTY)
    emptied_at = nodes.now_s
    rounds(maintainer, all_serve(nodes))
    assert kept_by(nodes, map, "b") == had
    assert nodes.now_s - emptied_at >= markers.SETTLE_S


def test_a_fill_finds_a_value_that_only_one_other_node_has(
    nodes: Nodes, map: StoreMap, maintainer: StoreMaintainer
) -> None:
    """Acknowledged by two, one of whom forgot it."""
    drive(maintainer.round())
    for key in KEYS:
        first, second, _ = map.sets(map.partition(key))[0]
        put(nodes, map, key, b"x", 1, *{first, second})
    nodes.lose_memory("a")
    rounds(maintainer, lambda: nodes.state("a") == EMPTY)
    rounds(maintainer, all_serve(nodes))
    kept = kept_by(nodes, map, "a")
    assert kept == dict.fromkeys(kept, b"x")


def test_a_node_that_came_back_with_a_snapshot_gets_what_came_after_it(
    nodes: Nodes, map: StoreMap, maintainer: StoreMaintainer
) -> None:
    drive(maintainer.round())
    fill(nodes, map, b"old", 1)
    for key in KEYS:
        put(nodes, map, key, b"new", 2, *{name for name in map.sets(map.partition(key))[0] if name != "b"})
    nodes.restart_with_snapshot("b")
    rounds(maintainer, lambda: nodes.state("b") == EMPTY)
    assert nodes.marker("b").began_as == markers.RETURNED  # type: ignore[union-attr]
    rounds(maintainer, all_serve(nodes))
    assert set(kept_by(nodes, map, "b").values()) == {b"new"}


def test_a_node_is_not_filled_while_too_few_others_have_their_memory(
    nodes: Nodes, map: StoreMap, maintainer: StoreMaintainer, caplog: pytest.LogCaptureFixture
) -> None:
    drive(maintainer.round())
    fill(nodes, map)
    nodes.lose_memory(*"abcd")
    for _ in range(15):
        drive(maintainer.round())
        drive(maintainer._access.sleep(1.0))  # pyright: ignore[reportPrivateUsage]
    assert {nodes.state(name) for name in "abcd"} == {EMPTY}
    assert "repair store --accept-loss" in caplog.text


def test_an_accepted_loss_lets_all_serve_with_what_is_left(
    nodes: Nodes, map: StoreMap, maintainer: StoreMaintainer
) -> None:
    drive(maintainer.round())
    fill(nodes, map)
    nodes.lose_memory(*"abcd")
    drive(maintainer.round())
    assert sorted(drive(accept_loss(maintainer._access))) == list("abcd")  # pyright: ignore[reportPrivateUsage]
    assert all_serve(nodes)()


def test_a_list_whose_nodes_all_lost_their_memory_goes_on_without_a_dead_one_once_that_is_accepted(
    nodes: Nodes, map: StoreMap
) -> None:
    nodes.down.add("c")
    drive(accept_loss(MemoryAccess(nodes, map)))
    assert {nodes.state(name) for name in "abde"} == {SERVING}


def test_a_node_that_loses_its_memory_while_it_is_filled_does_not_serve(
    nodes: Nodes, map: StoreMap, maintainer: StoreMaintainer
) -> None:
    drive(maintainer.round())
    fill(nodes, map)
    nodes.lose_memory("b")
    rounds(maintainer, lambda: nodes.state("b") == EMPTY)

    def again(name: str, order: NodeRequest) -> None:
        if name == "b" and isinstance(order, WriteRecords):
            nodes.before = lambda name, order: None
            nodes.lose_memory("b")

    nodes.before = again
    done_before = len(nodes.done)
    rounds(maintainer, lambda: nodes.before is not again)
    assert not [
        order for _, order in nodes.done[done_before:] if isinstance(order, ChangeState) and order.state == SERVING
    ]
    rounds(maintainer, all_serve(nodes))
    assert set(kept_by(nodes, map, "b").values()) == {b"x"}


def test_a_node_is_not_called_filled_where_a_source_lost_its_memory_meanwhile(
    nodes: Nodes, map: StoreMap, maintainer: StoreMaintainer
) -> None:
    drive(maintainer.round())
    fill(nodes, map)
    nodes.lose_memory("b")
    rounds(maintainer, lambda: nodes.state("b") == EMPTY)

    def loses(name: str, order: NodeRequest) -> None:
        if name == "b" and isinstance(order, WriteRecords):
            nodes.before = lambda name, order: None
            nodes.lose_memory("e")
            serving(nodes, map)  # and nobody notices but by its life

    nodes.before = loses
    nodes.boxes["e"].put(
        "node", b"node", nodes.marker("e")._replace(incarnation=new_incarnation("e", NEW, "9")).pack(), 0
    )  # type: ignore[union-attr]
    rounds(maintainer, lambda: nodes.before is not loses)
    assert nodes.state("b") == EMPTY


def test_a_node_that_was_behind_gets_its_hints_and_its_peers_values_and_serves(
    nodes: Nodes, map: StoreMap, maintainer: StoreMaintainer
) -> None:
    drive(maintainer.round())
    fill(nodes, map, b"old", 1)
    hinted, *missed = [key for key in KEYS if "b" in map.sets(map.partition(key))[0]]
    for key in (hinted, *missed):
        put(nodes, map, key, b"new", 2, *{name for name in map.sets(map.partition(key))[0] if name != "b"})
    spare = map.spares(map.partition(hinted))[0]
    nodes.do(spare, StoreHints(map.origin, "b", [(place(map, hinted), Record(WriteStamp(0, 2, 7), b"new"))]))
    nodes.do("b", ChangeState(map.origin, nodes.marker("b").incarnation, BEHIND))  # type: ignore[union-attr]
    rounds(maintainer, all_serve(nodes))
    assert set(kept_by(nodes, map, "b").values()) == {b"new"}


def test_a_node_for_which_hints_were_kept_is_behind_until_it_was_compared(
    nodes: Nodes, map: StoreMap, maintainer: StoreMaintainer
) -> None:
    drive(maintainer.round())
    key = KEYS[0]
    first, *others = map.sets(map.partition(key))[0]
    spare = map.spares(map.partition(key))[0]
    nodes.do(
        spare,
        StoreHints(map.origin, first, [(place(map, key), Record(WriteStamp(0, nodes.now_ms() * 1000, 7), b"hinted"))]),
    )
    put(nodes, map, key, b"hinted", nodes.now_ms() * 1000, *others)
    missed = next(key for key in KEYS[1:] if set(map.sets(map.partition(key))[0]) == {first, *others})
    put(nodes, map, missed, b"missed", 2, *others)
    rounds(maintainer, lambda: nodes.record(first, map, key).value == b"hinted")
    assert nodes.state(first) == BEHIND
    rounds(maintainer, all_serve(nodes))
    assert nodes.record(first, map, missed).value == b"missed"


def test_copies_that_differ_are_made_alike_now_and_then(
    nodes: Nodes, map: StoreMap, maintainer: StoreMaintainer
) -> None:
    drive(maintainer.round())
    for number, key in enumerate(KEYS):
        kept = map.sets(map.partition(key))[0]
        put(nodes, map, key, b"x", 1, *kept[: 1 + number % 3])
    nodes.now_s += GRACE_MS / 1000 / 4
    rounds(maintainer, lambda: all(len(nodes.holders(map, key)) == 3 for key in KEYS))


def test_copies_that_are_alike_are_not_sent_again(nodes: Nodes, map: StoreMap, maintainer: StoreMaintainer) -> None:
    drive(maintainer.round())
    fill(nodes, map)
    nodes.now_s += GRACE_MS / 1000 / 4
    before = nodes.marker("a")
    nodes.done.clear()
    rounds(maintainer, lambda: nodes.marker("a") != before)
    assert any(isinstance(order, SumRecords) for _, order in nodes.done)
    assert not any(isinstance(order, WriteRecords) and order.records for _, order in nodes.done)


def test_what_was_deleted_while_a_node_was_away_does_not_come_back_with_it(
    nodes: Nodes, map: StoreMap, maintainer: StoreMaintainer
) -> None:
    drive(maintainer.round())
    fill(nodes, map)
    nodes.down.add("b")
    for key in KEYS:
        others = {name for name in map.sets(map.partition(key))[0] if name != "b"}
        put(nodes, map, key, None, 2, *others, expires_ms=nodes.now_ms())
    for _ in range(8):  # longer than deletions are remembered
        nodes.now_s += GRACE_MS / 1000 / 5
        rounds(maintainer, lambda: nodes.now_ms() - nodes.marker("a").compared_ms < GRACE_MS // 6)  # type: ignore[union-attr]
    left = {key for name in "acde" for key in KEYS if any(nodes.record(name, map, key).highest)}
    assert left == kept_by(nodes, map, "b").keys() != set(KEYS), "it holds up only its own keys"
    nodes.down.clear()
    rounds(maintainer, lambda: nodes.state("b") == BEHIND or not any(kept_by(nodes, map, "b").values()))
    rounds(maintainer, all_serve(nodes))
    assert not any(nodes.holders(map, key) for key in KEYS)


def test_another_stores_node_and_two_names_for_one_server_are_told_and_left_alone(
    nodes: Nodes, map: StoreMap, maintainer: StoreMaintainer, caplog: pytest.LogCaptureFixture
) -> None:
    serving(nodes, map)
    marker = nodes.marker("a")
    assert marker is not None
    nodes.boxes["a"].put("node", b"node", marker._replace(store="other").pack(), 0)
    nodes.boxes["b"].put("node", b"node", marker._replace(incarnation=new_incarnation("c", NEW, "1")).pack(), 0)
    drive(maintainer.round())
    assert "node a keeps the data of another store, other" in caplog.text
    assert "node b holds the data of another node: the same server is listed under two names" in caplog.text
    assert set(maintainer.diagnosis.unusable) == {"a", "b"}


def test_a_client_that_meets_a_later_epoch_loads_the_newer_map(nodes: Nodes, map: StoreMap) -> None:
    serving(nodes, map)
    later = map.begun({**map.nodes, "f": Server("redis://f")})
    nodes.do("a", WriteRecords(later.origin, []))
    access = MemoryAccess(nodes, map)
    access.newest = later
    drive(StoreMaintainer(access).round())
    assert access.map == later


def test_a_maintainer_records_which_nodes_are_alive(nodes: Nodes, map: StoreMap) -> None:
    access = MemoryAccess(nodes, map)
    maintainer = StoreMaintainer(access)
    nodes_down = nodes.down
    for _ in range(5):
        drive(maintainer.round())
        nodes.now_s += 1
    nodes_down.add("d")
    for _ in range(10):
        drive(maintainer.round())
        nodes.now_s += 1
    assert [name for name in FIVE if access.health.is_suspect(name)] == ["d"]


def test_no_node_is_emptied_for_being_older_than_a_node_that_was_just_filled(
    nodes: Nodes, map: StoreMap, maintainer: StoreMaintainer
) -> None:
    """No client was there for hours, so that nobody compared anything."""
    drive(maintainer.round())
    fill(nodes, map)
    nodes.now_s += 2 * GRACE_MS / 1000
    nodes.lose_memory("b")
    rounds(maintainer, lambda: nodes.state("b") == EMPTY)
    rounds(maintainer, all_serve(nodes))
    for _ in range(10):
        drive(maintainer.round())
        drive(maintainer._access.sleep(1.0))  # pyright: ignore[reportPrivateUsage]
    assert all(len(nodes.holders(map, key)) == 3 for key in KEYS)


def test_an_old_node_is_not_emptied_if_no_other_node_could_refill_it() -> None:
    """Two of three were away for long, and have what was acknowledged; others were compared meanwhile."""
    maps = (
        StoreMap.static({f"{salt}{name}": f"redis://{name}" for name in "abcdef"}, partitions=2) for salt in count()
    )
    map = next(map for map in maps if not set(map.sets(0)[0]) & set(map.sets(1)[0]))
    (one,), (other,) = map.sets(0), map.sets(1)
    nodes = Nodes(map.nodes)
    maintainer = StoreMaintainer(MemoryAccess(nodes, map))
    drive(maintainer.round())
    keys = [key for key in KEYS if map.partition(key) == 0]
    for key in keys:
        put(nodes, map, key, b"x", 1, *one[:2])
    nodes.down.update(one[:2])
    for _ in range(8):
        nodes.now_s += GRACE_MS / 1000 / 5
        rounds(maintainer, lambda: nodes.now_ms() - nodes.marker(other[0]).compared_ms < GRACE_MS // 6)  # type: ignore[union-attr]
    nodes.down.clear()
    rounds(maintainer, lambda: all(len(nodes.holders(map, key)) == 3 for key in keys))


def test_a_need_that_cannot_be_met_holds_up_no_other_maintenance(
    nodes: Nodes, map: StoreMap, maintainer: StoreMaintainer
) -> None:
    drive(maintainer.round())
    fill(nodes, map)
    nodes.lose_memory("a")
    nodes.do("c", ChangeState(map.origin, nodes.marker("c").incarnation, BEHIND))  # type: ignore[union-attr]

    def no_copies(name: str, order: NodeRequest) -> None:
        if name == "a" and isinstance(order, WriteRecords):
            raise Unavailable("out of memory")

    nodes.before = no_copies
    rounds(maintainer, lambda: nodes.state("c") == SERVING)
    assert nodes.state("a") == EMPTY


def test_maintenance_that_does_not_help_is_tried_ever_more_rarely(
    nodes: Nodes, map: StoreMap, maintainer: StoreMaintainer
) -> None:
    drive(maintainer.round())
    nodes.do("c", ChangeState(map.origin, nodes.marker("c").incarnation, BEHIND))  # type: ignore[union-attr]
    nodes.down.update("abde")  # nobody can tell what it missed
    for _ in range(300):
        drive(maintainer.round())
        drive(maintainer._access.sleep(1.0))  # pyright: ignore[reportPrivateUsage]
    sums = sum(isinstance(order, SumRecords) for _, order in nodes.done)
    assert 3 < sums < 40
    nodes.down.clear()
    rounds(maintainer, all_serve(nodes))
