"""How a store purges deleted keys, what it does afterwards, and what a read with a token leaves unchanged."""

import math
import random
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from holdfast.errors import Misuse, OutcomeUnknown, StaleToken, Unavailable
from holdfast.store.client.checks import judge
from holdfast.store.client.state import DEFAULTS, StoreClientState
from holdfast.store.data.floor import NodeFloor
from holdfast.store.data.map import StoreMap
from holdfast.store.data.marker import EMPTY, RETURNED, SERVING, new_incarnation
from holdfast.store.data.record import GRACE_MS, Record, WriteStamp
from holdfast.store.data.requests import (
    ChangeState,
    DropRecords,
    JoinStore,
    NodeRequest,
    Operation,
    ProbeNode,
    PurgeRecords,
    RaiseFence,
    RaiseFloor,
    ReadRecords,
    ScanRecords,
    StoreHints,
    WriteRecords,
)
from holdfast.store.maintenance.barrier import announce, shut_out
from holdfast.store.maintenance.maintainer import StoreMaintainer
from holdfast.store.maintenance.node_states import accept_loss, distrust
from holdfast.store.maintenance.purging import Purge, check_without
from holdfast.store.maintenance.status import status_of, unready_nodes
from holdfast.store.protocol.register import WriteItem
from tests.support.store_access import drive, place, put, serving
from tests.support.store_programs import GRACE_S, Program, Store


def when(store: Store, kind: type, then: Callable[[], object], name: str = "", *, skips: int = 0) -> None:
    """Call ``then`` once, before a node gets the next request of this kind, after ``skips`` of them."""
    left = [skips]

    def before(asked: str, request: NodeRequest) -> None:
        if isinstance(request, kind) and name in ("", asked):
            left[0] -= 1
            if left[0] < 0:
                store.nodes.before = lambda name, request: None
                then()

    store.nodes.before = before


def counts(store: Store) -> list[int]:
    return [store.nodes.boxes[name].count("records") for name in store.map.servers]


def with_half_a_purge(store: Store, token: int) -> None:
    """Leave something of a key only on the first node, which fails before the last step of the purge."""
    Program(store.nodes, store.map, 3, ahead_ms=5 * GRACE_MS).call("set", b"its counter is far ahead", None)
    if token:
        store.program.call("put", b"old", token, None)
    store.program.call("delete")
    store.nodes.now_s += GRACE_S + 1
    when(store, PurgeRecords, lambda: store.nodes.down.add(store.first), store.first, skips=1)
    with pytest.raises(Unavailable):
        store.repair()
    assert [name for name in "abc" if store.nodes.boxes[name].count("records")] == [store.first]


@pytest.mark.parametrize("token", [0, 7])
@pytest.mark.parametrize("verb", ["set", "cas", "incr", "import"])
def test_what_a_purge_has_left_on_one_node_loses_against_a_later_write(verb: str, token: int) -> None:
    store = Store()
    with_half_a_purge(store, token)
    store.nodes.down = {store.first}
    if verb == "import":
        assert store.program.copy_in(b"1") == "written"
    else:
        assert store.program.call(verb, *{"set": (b"1", None), "cas": (b"1", None, None), "incr": (1, None)}[verb])
    store.nodes.down = set()
    assert Program(store.nodes, store.map, 2).listed() == [b"k"]
    if verb in ("set", "import"):
        store.repair()
    assert Program(store.nodes, store.map, 2).get() == b"1"
    store.live(0.2)
    assert store.nodes.holders(store.map, "k") == dict.fromkeys("abc", b"1")


def test_a_new_counter_in_a_cache_wins_against_a_tombstone_on_a_silent_node() -> None:
    store = Store(replicas=2, quorum=1)
    now_ms = store.nodes.now_ms()
    put(store.nodes, store.map, "k", None, now_ms * 1000 - 1, store.first, expires_ms=now_ms)
    store.nodes.down = {store.first}
    store.program.health.failed(store.first)
    assert [store.program.call("incr", 1, None) for _ in range(2)] == [1, 2]
    store.nodes.down = set()
    store.repair()
    assert store.nodes.holders(store.map, "k") == dict.fromkeys("ab", b"2")


def test_a_key_is_created_again_after_a_client_whose_clock_is_ahead_has_deleted_it() -> None:
    store = Store()
    Program(store.nodes, store.map, 2, ahead_ms=5 * GRACE_MS).call("delete")
    tombstone = store.nodes.record(store.first, store.map, "k")
    assert store.program.call("cas", b"new", None, None)
    store.nodes.do(store.first, WriteRecords(store.map.origin, [(place(store.map, "k"), tombstone)]))
    assert store.program.get() == b"new"


def test_a_hint_does_not_bring_back_a_value_whose_tombstone_is_purged() -> None:
    store = Store()
    store.program.call("set", b"old", None)
    hint = (place(store.map, "k"), store.nodes.record(store.first, store.map, "k"))
    store.program.call("delete")
    store.live(1.1)
    store.nodes.do(store.last, StoreHints(store.map.origin, store.first, [hint]))  # Redis renews all hints with each
    store.repair()
    assert not store.nodes.do(store.last, ProbeNode(store.map.origin)).hinted
    assert store.nodes.holders(store.map, "k") == {}


def with_an_outdated_node(store: Store) -> None:
    """Let the first node miss a deletion, and return after the tombstones are gone."""
    store.program.call("set", b"5", None)
    store.nodes.down = {store.first}
    store.program.call("delete")
    store.live(2)
    if store.map.strict:
        assert counts(store) == [1, 1, 1]
        store.repair(without=[store.first])
    store.nodes.down = set()
    assert (store.nodes.holders(store.map, "k"), sum(counts(store))) == ({store.first: b"5"}, 1)


@pytest.mark.parametrize("verb", ["get", "get with a token", "incr", "keys"])
def test_a_node_that_a_purge_has_left_out_is_not_believed_before_any_probe(verb: str) -> None:
    store = Store()
    with_an_outdated_node(store)
    program = Program(store.nodes, store.map, 2)
    if verb == "incr":
        assert program.call("incr", 1, None) == 1
    elif verb == "keys":
        assert program.listed() == []
    else:
        assert program.call("get", None if verb == "get" else 3) is None


def test_a_cache_does_not_believe_a_node_that_returns_after_the_grace() -> None:
    store = Store(replicas=2, quorum=1)
    with_an_outdated_node(store)
    store.nodes.down = {store.first}
    assert store.program.get() is None
    store.nodes.down = set()
    store.nodes.now_s += 10
    assert store.program.get() is None


@pytest.mark.parametrize("returns", [True, False])
def test_an_outdated_node_waits_for_a_silent_one_or_for_the_operator(returns: bool) -> None:
    store = Store()
    with_an_outdated_node(store)
    store.nodes.down = {store.last}
    assert "accept the loss" in unready_nodes(store.repair(), store.map)[store.first]
    with pytest.raises(Unavailable, match=f"node {store.first} is still waiting for a copy"):
        store.program.get()
    if returns:
        store.nodes.down = set()
    else:
        assert drive(accept_loss(store.program)) == [store.first]
    store.repair()
    assert store.program.get() == (None if returns else b"5")


@pytest.mark.parametrize("expires", [False, True])
@pytest.mark.parametrize("late", ["none", "first", "last"])
def test_a_deletion_that_a_node_missed_outlasts_hours_without_any_repair(late: str, expires: bool) -> None:
    store = Store()
    store.program.call("set", b"old", None)
    store.nodes.down = {store.first}
    store.program.call(*(("set", bytes(1000), 60.0) if expires else ("delete",)))
    store.nodes.now_s += 120
    for name in store.map.servers:
        store.nodes.node_at(name).free_expired()
    store.nodes.now_s += 48 * GRACE_S
    store.nodes.down = {getattr(store, late, "")}
    assert Program(store.nodes, store.map, 2).listed() == []
    store.repair()
    store.nodes.down = set()
    assert Program(store.nodes, store.map, 3).get() is None
    store.live(1.3)
    assert [store.nodes.boxes[name].count("records") for name in "abc"] == [0, 0, 0]


def test_time_alone_purges_nothing() -> None:
    store = Store()
    store.program.call("delete")
    store.nodes.now_s += 1000 * 24 * GRACE_S
    assert all(store.nodes.record(name, store.map, "k").stamp.counter for name in "abc")


def test_the_status_names_the_node_that_holds_up_purging() -> None:
    store = Store()
    assert status_of(store.repair(), store.map, None).purging == ""
    store.nodes.down = {"b"}
    status = status_of(store.repair(), store.map, None)
    assert status.to_dict()["holding_up"] == ["b"]
    assert status.purging.endswith("holdfast store repair s --without b")
    assert [one.where for one in judge(status) if one.what.startswith("purging waits for b")] == [("b",)]
    store.nodes.down = {"a", "b"}
    assert "--without" not in status_of(store.repair(), store.map, None).purging


@pytest.mark.parametrize(("without", "why"), [("x", "there is no node 'x'"), ("ab", "fewer than 2 nodes")])
def test_only_so_many_nodes_can_be_left_out_that_a_quorum_knows_of_it(without: str, why: str) -> None:
    with pytest.raises(Misuse, match=why):
        check_without(Store().map, without)


def test_a_node_is_left_out_only_by_all_the_others() -> None:
    """Otherwise it may have passed a barrier of the same generation on the other side of a split."""
    store = Store()
    store.map = replace(store.map, nodes={**store.map.nodes, **store.nodes.add("d", "e")})
    serving(store.nodes, store.map)
    store.nodes.down = {"c", "e"}
    with pytest.raises(Unavailable, match="e must be in service"):
        store.repair(without=["c"])


def test_a_late_request_of_an_earlier_purge_is_not_obeyed() -> None:
    store = Store()
    store.program.call("delete")
    store.nodes.now_s += GRACE_S + 1
    store.repair()
    late = next(request for _, request in store.nodes.done if isinstance(request, PurgeRecords))
    ((key, stamp, _),) = late.records
    store.nodes.do("a", WriteRecords(store.map.origin, [(key, Record(stamp, None, 1))], generation=99))
    assert store.nodes.do("a", late) == 0


def test_a_purge_starts_again_if_another_one_may_have_run_between_its_reads() -> None:
    store = Store()
    store.program.call("delete")
    store.nodes.now_s += GRACE_S + 1
    markers = store.repair(purges=False).diagnosis.markers
    other: list[int] = []
    when(store, ReadRecords, lambda: other.append(store.nodes.run(announce(store.map, markers))), "a", skips=3)
    drive(Purge(store.program, markers, store.program.sleep).run(store.nodes.now_ms()))
    first = next(request for _, request in store.nodes.done if isinstance(request, PurgeRecords))
    assert first.generation == other[0] + 2, "a new generation comes before the first read, and then the barrier"
    assert counts(store) == [0, 0, 0]


@pytest.mark.parametrize("raises", [0, 1, 2], ids=["first generation", "start of its barrier", "end of its barrier"])
def test_a_repair_goes_on_if_another_barrier_ends_just_before_its_purge_raises_the_floors(raises: int) -> None:
    store = Store()
    store.program.call("delete")
    store.nodes.now_s += GRACE_S + 1
    markers = store.repair(purges=False).diagnosis.markers
    other = store.nodes.run(announce(store.map, markers))
    when(store, RaiseFloor, lambda: store.nodes.run(shut_out(store.map, markers, other)), skips=3 * raises)
    store.repair()
    assert counts(store) == [0, 0, 0]


def test_a_replica_that_no_comparison_reaches_gets_the_tombstone_from_the_purge() -> None:
    store = Store()
    store.program.call("set", b"old", None)
    markers = store.repair().diagnosis.markers
    store.nodes.down = {store.first}
    store.program.call("set", b"short-lived", 1.0)
    store.nodes.down = set()
    drive(Purge(store.program, markers, store.program.sleep).run(store.nodes.now_ms() + 2000))
    assert counts(store) == [0, 0, 0]


def test_a_full_replica_gets_the_tombstones_that_are_not_due_yet() -> None:
    store = Store()
    store.program.call("set", b"old", None)
    markers = store.repair().diagnosis.markers
    store.nodes.down = {store.first}
    store.program.call("delete")
    store.nodes.down = set()
    drive(Purge(store.program, markers, store.program.sleep).run(1, deleted_ms=store.nodes.now_ms()))
    assert (store.nodes.holders(store.map, "k"), counts(store)) == ({}, [1, 1, 1])


def test_a_fill_goes_on_after_a_failed_request() -> None:
    store = Store()
    store.program.call("set", b"v", None)
    store.nodes.lose_memory(store.first)

    def fail() -> None:
        raise Unavailable("connection reset")

    when(store, WriteRecords, fail, store.first)
    store.repair()
    assert store.nodes.holders(store.map, "k") == dict.fromkeys("abc", b"v")
    assert sum(isinstance(request, RaiseFloor) for _, request in store.nodes.done) == 2 * 3, "it began only once"


def test_a_cache_lists_its_keys_although_the_clock_of_one_node_is_ahead() -> None:
    store = Store(replicas=2, quorum=1)
    store.program.call("set", b"v", None)
    store.nodes.ahead_ms["a"] = GRACE_MS
    store.repair()
    drive(StoreMaintainer(store.program).probe())
    store.nodes.down = {"a"}
    assert store.program.listed() == [b"k"]


def test_a_node_that_was_away_while_an_earlier_release_purged_is_filled_anew() -> None:
    store = Store()
    put(store.nodes, store.map, "k", b"deleted long ago", 1, store.first)
    store.nodes.now_s += 2 * GRACE_S
    for name in "abc":
        marker = store.nodes.marker(name)
        assert marker is not None
        if name != store.first:
            store.nodes.do(name, ChangeState(store.map.origin, marker.incarnation, SERVING, age_ms=0))
        store.nodes.boxes[name].drop("node", b"floor")
    store.repair()
    assert (store.nodes.state(store.first), counts(store)) == (SERVING, [0, 0, 0])


@pytest.mark.parametrize("replicas", [1, 3])
@pytest.mark.parametrize("verb", ["set", "incr", "put"])
def test_a_client_that_has_slept_through_a_purge_writes_at_once(verb: str, replicas: int) -> None:
    store = Store(replicas, (replicas + 1) // 2)
    store.program.call("delete")
    store.live(1.2)
    assert not any(counts(store))
    store.program.call(verb, *{"set": (b"1", None), "incr": (1, None), "put": (b"1", 5, None)}[verb])
    assert store.program.get() == b"1"


@pytest.mark.parametrize("is_probed", [False, True])
def test_a_node_that_has_missed_a_barrier_does_not_hold_up_writes(is_probed: bool) -> None:
    store = Store()
    for name in set("abc") - {store.first}:
        marker = store.nodes.marker(name)
        assert marker is not None
        assert store.nodes.do(name, RaiseFloor(store.map.origin, marker.incarnation, NodeFloor(0, 1), NodeFloor(5, 5)))
    store.nodes.down = {store.last}
    if is_probed:
        drive(StoreMaintainer(store.program).round())
        assert store.nodes.do(store.first, ProbeNode(store.map.origin)).floor.generation == 5
    store.program.call("set", b"v", None)
    assert store.program.get() == b"v"


def test_a_promise_from_before_a_loss_makes_no_quorum_with_one_from_after_the_fill() -> None:
    """The lost node had a generation as high as the fill's, from a barrier that reached only it."""
    store = Store()
    store.program.call("set", b"old", None)
    version, other = store.program.call("entry", None).version, Program(store.nodes, store.map, 2, ahead_ms=-60_000)
    _, second, last = store.map.sets(store.map.partition("k"))[0]
    store.nodes.do(store.first, WriteRecords(store.map.origin, (), generation=2))
    key, fence = place(store.map, "k"), WriteStamp(0, version.counter + 1, 2**20)

    def meanwhile() -> None:
        store.nodes.lose_memory(store.first)
        store.repair()
        promises = [store.nodes.do(name, RaiseFence(store.map.origin, key, fence)) for name in (store.first, last)]
        assert [one.outcome for one in promises] == ["kept"] * 2
        store.nodes.down = {last}
        when(store, WriteRecords, rival_writes)

    def rival_writes() -> None:
        store.nodes.down = set()
        write = WriteRecords(store.map.origin, [(key, Record(fence, b"rival", 0, fence))], generation=2)
        outcomes.extend(store.nodes.do(name, write).outcomes[0] for name in (store.first, last))

    outcomes: list[str] = []
    store.nodes.now_s += 1
    when(store, RaiseFence, meanwhile, second)
    won, _ = store.nodes.run(store.program.registers.cas(WriteItem(b"k", b"mine"), WriteStamp(*version), math.inf))
    assert [won, outcomes == ["kept"] * 2].count(True) == 1
    assert other.get() == (b"mine" if won else b"rival")


def test_a_write_that_is_paused_for_a_whole_purge_does_not_take_effect_twice() -> None:
    store = Store()
    other = Program(store.nodes, store.map, 2)

    def meanwhile() -> None:
        assert other.get() == b"once"
        other.call("delete")
        store.live(1.2)

    when(store, WriteRecords, meanwhile, skips=1)
    with pytest.raises(OutcomeUnknown, match="took so long"):
        store.nodes.run(store.program.registers.set(WriteItem(b"k", b"once"), math.inf))
    assert other.get() is None


def test_a_vote_from_before_a_loss_makes_no_quorum_with_one_from_after_the_fill() -> None:
    store = Store()
    store.program.call("set", b"old", None)

    def meanwhile() -> None:
        store.nodes.lose_memory(store.first)
        store.repair()
        store.nodes.down = {store.last}

    when(store, WriteRecords, meanwhile, skips=1)
    with pytest.raises(OutcomeUnknown, match="took so long"):
        store.nodes.run(store.program.registers.set(WriteItem(b"k", b"new"), math.inf))
    assert Program(store.nodes, store.map, 2).get() == b"old"


@pytest.mark.parametrize("declared", [False, True])
def test_a_node_that_restarts_while_it_is_emptied_brings_nothing_back(declared: bool) -> None:
    store = Store()
    with_an_outdated_node(store)
    when(store, DropRecords, lambda: store.nodes.restart_with_snapshot(store.first))
    maintainer = StoreMaintainer(store.program)
    while store.nodes.runs[store.first] == 1:
        store.nodes.now_s += 1
        drive(maintainer.round())
    if declared:
        drive(distrust(store.program, store.map, store.first))
    store.live(0.2)
    assert (store.nodes.state(store.first), store.program.get()) == (SERVING, None)


@pytest.mark.parametrize("paused_at", [ScanRecords, DropRecords])
def test_a_client_that_pauses_while_it_empties_a_node_drops_nothing_after_the_refill(paused_at: type) -> None:
    store = Store()
    with_an_outdated_node(store)
    drive(StoreMaintainer(store.program).round())
    assert store.nodes.state(store.first) == EMPTY
    store.program.call("set", b"new", None)

    def refill() -> None:
        store.nodes.now_s += 10
        store.repair()

    when(store, paused_at, refill)
    maintainer = StoreMaintainer(store.program)
    while store.nodes.state(store.first) == EMPTY:
        store.nodes.now_s += 1
        drive(maintainer.round())
    assert store.nodes.holders(store.map, "k") == dict.fromkeys("abc", b"new")


def test_a_fill_that_takes_longer_than_a_grace_ends_and_brings_nothing_back() -> None:
    store = Store()
    store.program.call("set", b"old", None)
    store.nodes.lose_memory(store.first)
    filler, other = (StoreMaintainer(Program(store.nodes, store.map, seed)) for seed in (2, 3))

    def meanwhile() -> None:
        now_ms, others = store.nodes.now_ms(), set("abc") - {store.first}
        put(store.nodes, store.map, "k", None, now_ms * 1000, *others, expires_ms=now_ms)
        for _ in range(12):
            store.nodes.now_s += GRACE_S / 10
            drive(other.probe())
            drive(other.repair())

    when(store, WriteRecords, meanwhile, store.first)
    while store.nodes.state(store.first) != SERVING:
        store.nodes.now_s += 1
        drive(filler.round())
    drive(other.round())
    assert (store.nodes.state(store.first), store.program.get()) == (SERVING, None)


def test_a_node_whose_fill_is_cut_off_again_and_again_brings_nothing_back() -> None:
    store = Store()
    store.program.call("set", b"old", None)
    store.nodes.down = {store.first}
    store.program.call("delete")
    for _ in range(3):
        store.live(0.3)
        store.nodes.restart_with_snapshot(store.first)
        store.nodes.down = set()
        when(store, ScanRecords, lambda: store.nodes.down.add(store.first))
        filler = StoreMaintainer(Program(store.nodes, store.map, 2))
        while not store.nodes.down:
            store.nodes.now_s += 1
            drive(filler.round())
    store.live(0.3)
    store.nodes.down = set()
    store.live(0.2)
    assert (store.nodes.state(store.first), store.program.get()) == (SERVING, None)


def test_a_deletion_reaches_the_new_nodes_of_a_move_that_stands_still() -> None:
    store = Store()
    store.map = store.map.begun(store.nodes.add(*"def"))
    serving(store.nodes, store.map)
    put(store.nodes, store.map, "k", b"old", 1)
    missing = store.map.sets(store.map.partition("k"))[1][0]
    put(store.nodes, store.map, "k", None, 2, *set("abcdef") - {missing}, expires_ms=store.nodes.now_ms())
    store.live(1.1)
    assert Program(store.nodes, store.map).get() is None


def test_a_read_gets_past_an_old_fence_while_another_node_is_down() -> None:
    store = Store()
    with_half_a_purge(store, 7)
    store.nodes.down = {store.first}
    store.program.call("set", b"new", None)
    store.nodes.down = {store.last}
    assert Program(store.nodes, store.map, 2).get() == b"new"


def test_each_read_with_a_token_shuts_out_earlier_holders_for_a_grace() -> None:
    store = Store()
    for _ in range(2):
        assert store.program.call("get", 5) is None
        store.live(0.8)
    with pytest.raises(StaleToken):
        store.program.call("put", b"late", 4, None)


def test_a_new_counter_in_a_cache_wins_against_a_value_that_has_just_expired_on_a_silent_node() -> None:
    store = Store(replicas=2, quorum=1)
    now_ms = store.nodes.now_ms()
    put(store.nodes, store.map, "k", b"7", now_ms * 1000, store.first, expires_ms=now_ms + 1000)
    store.nodes.now_s += 5  # Redis would have purged the other copy by now
    store.nodes.down = {store.first}
    store.program.health.failed(store.first)
    assert store.program.call("incr", 1, None) == 1
    store.nodes.down = set()
    store.repair()
    assert store.program.get() == b"1"


def test_two_clients_that_create_a_counter_in_a_cache_beside_a_silent_node_get_two_numbers() -> None:
    store = Store(replicas=2, quorum=1)
    store.nodes.down = {store.last}
    programs = [Program(store.nodes, store.map, seed) for seed in (1, 2)]
    updates = [program._operations.incr(program.now() + 2, "k", 1, None) for program in programs]  # pyright: ignore[reportPrivateUsage]
    rounds: list[Any] = [next(update) for update in updates]
    numbers: list[int] = []
    # Each reads, raises the fence and reads again before the first one writes.
    for at in (0, 0, 0, 1, 1, 1, *[0] * 9, *[1] * 9):
        if len(numbers) <= at:
            try:
                rounds[at] = updates[at].send(store.nodes.run(one_round(rounds[at])))
            except StopIteration as end:
                numbers.append(end.value)
    assert numbers == [1, 2]


def one_round(round: Any) -> Operation[Any]:
    return (yield round)


def test_a_node_whose_clock_is_wrong_is_not_taken_for_outdated() -> None:
    store = Store()
    store.program.call("set", b"v", None)
    store.nodes.ahead_ms[store.first] = -3 * GRACE_MS
    marker = store.nodes.marker(store.first)
    assert marker is not None
    store.nodes.do(store.first, ChangeState(store.map.origin, marker.incarnation, marker.state, age_ms=0))
    store.nodes.down = {store.last}
    assert store.program.get() == b"v"


def test_an_empty_node_is_filled_after_its_clock_was_a_day_ahead() -> None:
    store = Store()
    store.program.call("set", b"v", None)
    store.nodes.lose_memory(store.first)
    store.nodes.now_s += 86_400
    store.nodes.do(store.first, JoinStore(store.map.origin, EMPTY, new_incarnation(store.first, RETURNED, "1")))
    store.nodes.now_s -= 86_400
    store.repair()
    assert store.nodes.state(store.first) == SERVING
    assert store.nodes.holders(store.map, "k") == dict.fromkeys("abc", b"v")


def test_an_expired_value_is_freed_but_not_early_by_a_node_whose_clock_is_ahead() -> None:
    store = Store()
    Program(store.nodes, store.map, ahead_ms=-600_000).call("set", bytes(1000), 60.0)
    for after_s, left in ((59, 3), (3, 0)):
        store.nodes.now_s += after_s
        for name in store.map.servers:
            store.nodes.node_at(name).free_expired()
        assert len(store.nodes.holders(store.map, "k")) == left
    assert store.nodes.record("a", store.map, "k").stamp.counter, "the tombstone stays"


def test_reads_with_tokens_keep_the_version_and_shut_out_earlier_holders() -> None:
    store = Store()
    program = store.program
    program.call("set", b"v", None)
    entry = program.call("entry", None)
    for token, down in ((3, store.first), (3, store.last), (4, store.last), (9, "")):
        store.nodes.down = {down}
        assert program.call("entry", token) == program.call("entry", None) == entry
        with pytest.raises(StaleToken):
            program.call("put", b"late", token - 1, None)
    assert program.call("cas", b"w", entry.version, None)
    assert not program.call("cas", b"x", entry.version, None)


def test_an_import_replaces_and_deletes_what_was_only_read_with_a_token() -> None:
    program = Store().program
    for token, value in enumerate((b"1", b"2", None), 1):
        program.call("get", token)
        assert (program.copy_in(value), program.get()) == ("written", value)


def test_a_write_wins_against_the_small_counters_of_earlier_releases_and_they_against_it() -> None:
    store = Store()
    put(store.nodes, store.map, "k", b"old", 3)
    assert store.program.call("cas", b"new", (0, 3, 7), None)
    stamp = store.nodes.record("a", store.map, "k").stamp
    for name in "ab":
        record = Record(WriteStamp(0, stamp.counter + 1, 2**20), b"old again")
        store.nodes.do(name, WriteRecords(store.map.origin, [(place(store.map, "k"), record)]))
    assert store.program.get() == b"old again"


def test_a_client_neither_follows_nor_disturbs_the_seeded_generator_of_the_program(tmp_path: Any) -> None:
    map = StoreMap.static([f"sqlite:///{tmp_path}/{name}.db" for name in "abc"])
    before, drawn = random.getstate(), set[float]()
    try:
        for _ in range(2):
            random.seed(42)
            seeded = random.getstate()
            client = StoreClientState(map, DEFAULTS, None, asynchronous=False, founds=True)
            drawn |= {client.random(), client.registers.new_writer()}
            assert random.getstate() == seeded
    finally:
        random.setstate(before)
    assert len(drawn) == 4
