"""What a store does after its tombstones are purged, and what a read with a token leaves unchanged."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

import pytest

from holdfast.errors import StaleToken, Unavailable
from holdfast.store.client.scan import KeyScan
from holdfast.store.client.state import DEFAULTS, StoreClientState
from holdfast.store.data.map import StoreMap
from holdfast.store.data.marker import EMPTY, RETURNED, SERVING, new_incarnation
from holdfast.store.data.record import GRACE_MS, Record, WriteStamp
from holdfast.store.data.requests import (
    ChangeState,
    DropRecords,
    JoinStore,
    NodeRequest,
    Operation,
    ScanRecords,
    StoreHints,
    WriteRecords,
)
from holdfast.store.maintenance.maintainer import StoreMaintainer
from holdfast.store.maintenance.node_states import accept_loss, distrust
from holdfast.store.maintenance.repair import deliver_page
from holdfast.store.maintenance.status import unready_nodes
from tests.support.store_access import drive, place, put, serving
from tests.support.store_programs import GRACE_S, Program, Store


def with_a_late_tombstone(store: Store, token: int) -> None:
    """Leave a tombstone on the first node only: it got its copy late, and the others have purged theirs."""
    store.nodes.down = {store.first}
    if token:
        store.program.call("put", b"old", token, None)
    else:
        store.program.call("set", b"old", None)
    store.program.call("delete")
    store.live(0.3)
    store.nodes.down = set()
    store.live(0.8)
    stamps = {name: store.nodes.record(name, store.map, "k").stamp for name in store.map.servers}
    assert [name for name, stamp in stamps.items() if stamp.counter] == [store.first]


@pytest.mark.parametrize("token", [0, 7])
@pytest.mark.parametrize("verb", ["set", "cas", "incr", "import"])
def test_a_tombstone_that_outlasts_the_others_loses_against_a_later_write(verb: str, token: int) -> None:
    store = Store()
    with_a_late_tombstone(store, token)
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
    with_a_late_tombstone(store, 0)
    store.nodes.down = {store.first}
    store.program.health.failed(store.first, Unavailable("connection refused"))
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
    store.nodes.run(deliver_page(store.map, store.last, store.first, 0))
    assert store.nodes.holders(store.map, "k") == {}


def with_an_outdated_node(store: Store) -> None:
    """Let the first node miss a deletion, and return after the tombstones are gone."""
    store.program.call("set", b"5", None)
    store.nodes.down = {store.first}
    store.program.call("delete")
    store.live(2)
    store.nodes.down = set()
    assert store.nodes.holders(store.map, "k") == {store.first: b"5"}


@pytest.mark.parametrize("verb", ["get", "get with a token", "incr", "keys"])
def test_a_node_that_returns_after_the_grace_is_not_believed_before_any_probe(verb: str) -> None:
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
    assert "out of touch" in unready_nodes(store.repair(), store.map)[store.first]
    with pytest.raises(Unavailable, match=f"node {store.first} was out of touch"):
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


def test_a_store_that_nobody_repairs_purges_its_tombstones_after_the_grace() -> None:
    store = Store()
    store.nodes.now_s += GRACE_S
    store.program.call("delete")
    store.nodes.now_s += GRACE_S + 1
    assert [store.nodes.record(name, store.map, "k").stamp.counter for name in "abc"] == [0, 0, 0]


def when(store: Store, kind: type, then: Callable[[], object], name: str = "") -> None:
    """Call ``then`` once, before a node gets the next request of this kind."""

    def before(asked: str, request: NodeRequest) -> None:
        if isinstance(request, kind) and name in ("", asked):
            store.nodes.before = lambda name, request: None
            then()

    store.nodes.before = before


@pytest.mark.parametrize("verb", ["get", "keys"])
def test_an_answer_of_an_outdated_node_does_not_count_after_the_node_is_emptied(verb: str) -> None:
    store = Store()
    with_an_outdated_node(store)
    program = Program(store.nodes, store.map, 2)

    def with_maintenance(operation: Operation[Any]) -> Operation[Any]:
        """Let the client's maintainer run between a round's answers and the operation's next step."""
        answers = None
        while True:
            try:
                answers = yield operation.send(answers)
            except StopIteration as end:
                return end.value
            if program.health.ages.lagging or verb == "keys":
                drive(StoreMaintainer(program).round())

    if verb == "get":
        assert store.nodes.run(with_maintenance(program.registers.get(b"k", program.now() + 2))).value is None
    else:
        store.nodes.down = {store.first}
        drive(StoreMaintainer(program).probe())
        store.nodes.down = set()
        assert store.nodes.run(with_maintenance(KeyScan(program, b"").next_page())).keys == []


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
    with_a_late_tombstone(store, 7)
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
    store.program.health.failed(store.first, Unavailable("connection refused"))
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
            client = StoreClientState(map, DEFAULTS, asynchronous=False)
            drawn |= {client.random(), client.registers._context.new_writer()}  # pyright: ignore[reportPrivateUsage]
            assert random.getstate() == seeded
    finally:
        random.setstate(before)
    assert len(drawn) == 4
