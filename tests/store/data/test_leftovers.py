"""A deleted value does not return after its tombstones are gone, and no acknowledged one is mistaken for it."""

from __future__ import annotations

import pytest

from holdfast.store.data.record import ABSENT, GRACE_MS, HELD_MS, Record, WriteStamp
from holdfast.store.data.requests import ChangeState, WriteRecords
from holdfast.store.maintenance.status import status_of
from tests.support.store_access import BEGIN_S, place, put
from tests.support.store_programs import GRACE_S, Program, Store


def with_a_leftover(store: Store, how: str) -> None:
    """Leave the first node with the value of a deleted key, in a way that gets it neither emptied nor refused."""
    nodes = store.nodes
    nodes.now_s += GRACE_S * (how == "no repairs")
    store.program.call("put", b"5", 7, None)
    nodes.down = {store.first}
    store.program.call("delete")
    if how in ("no repairs", "a month off"):
        nodes.now_s += 1.1 * GRACE_S + HELD_MS / 1000 * (how == "a month off")
    else:
        store.live(2)
    if how == "a second loss":
        nodes.lose_memory(store.last)
    elif how == "a clock behind":
        nodes.ahead_ms[store.first] = -2 * GRACE_MS
    nodes.down = set()
    assert [name for name in "abc" if nodes.record(name, store.map, "k") != ABSENT] == [store.first]


@pytest.mark.parametrize("verb", ["get", "get with a token", "incr", "set", "keys", "repair"])
@pytest.mark.parametrize("how", ["no repairs", "a month off", "a second loss", "a clock behind"])
def test_a_value_whose_tombstones_are_gone_is_outvoted(how: str, verb: str) -> None:
    store = Store()
    with_a_leftover(store, how)
    program, expected = Program(store.nodes, store.map, 2), None
    if verb == "keys":
        assert program.listed() == []
    elif verb in ("incr", "set"):
        program.call(verb, 1 if verb == "incr" else b"1", None)
        expected = b"1"
    elif verb != "repair":
        assert program.call("get", None if verb == "get" else 9) is None
    store.repair()
    assert store.nodes.holders(store.map, "k") == (dict.fromkeys("abc", expected) if expected else {})


@pytest.mark.parametrize("before", [None, b"0"])
def test_a_write_that_has_outvoted_a_leftover_with_a_token_survives_the_next_outage(before: bytes | None) -> None:
    store = Store()
    with_a_leftover(store, "no repairs")
    if before:
        put(store.nodes, store.map, "k", before, store.nodes.now_ms() * 1000, *{*"abc"} - {store.first})
    Program(store.nodes, store.map, 2).call("set", b"new", None)
    store.nodes.down = {store.last}
    assert Program(store.nodes, store.map, 3).get() == b"new"


@pytest.mark.parametrize("verb", ["get", "get with a token", "incr", "repair"])
def test_a_leftover_with_a_token_loses_against_the_last_copy_of_a_later_write(verb: str) -> None:
    store = Store()
    with_a_leftover(store, "a second loss")
    (between,) = {*"abc"} - {store.first, store.last}
    put(store.nodes, store.map, "k", b"1", store.nodes.now_ms() * 1000, between)  # the lost node had the other copy
    program = Program(store.nodes, store.map, 2)
    if verb == "incr":
        program.call("incr", 1, None)
    elif verb != "repair":
        assert program.call("get", None if verb == "get" else 9) == b"1"
    store.repair()
    assert store.nodes.holders(store.map, "k") == dict.fromkeys("abc", b"2" if verb == "incr" else b"1")


def test_a_later_write_with_a_lower_token_stays_fenced_off() -> None:
    """The nodes look the same if the value was never deleted, and a read has raised its token above that write's."""
    store = Store()
    with_a_leftover(store, "a second loss")
    (between,) = {*"abc"} - {store.first, store.last}
    late = Record(WriteStamp(3, store.nodes.now_ms() * 1000, 7), b"1")
    store.nodes.do(between, WriteRecords(store.map.origin, [(place(store.map, "k"), late)]))
    assert Program(store.nodes, store.map, 2).get() == b"5"


def test_one_node_whose_clock_was_ahead_does_not_outvote_two_that_answer() -> None:
    store = Store()
    nodes = store.nodes
    (missed,) = {*"abc"} - {store.first, store.last}
    marker = nodes.marker(missed)
    assert marker is not None
    nodes.ahead_ms[missed] = 2 * GRACE_MS
    nodes.do(missed, ChangeState(store.map.origin, marker.incarnation, marker.state, age_ms=0))
    nodes.ahead_ms.clear()
    put(nodes, store.map, "k", b"5", nodes.now_ms() * 1000, store.first, store.last)
    nodes.now_s += GRACE_S
    assert store.program.get() == b"5"


@pytest.mark.parametrize("other", ["answers", "is down", "lost its data"])
@pytest.mark.parametrize("counter", [3, int(BEGIN_S + 1) * 10**6])
def test_an_old_write_that_one_node_missed_is_not_taken_for_a_leftover(other: str, counter: int) -> None:
    store = Store()
    put(store.nodes, store.map, "k", b"v", counter, store.first, store.last)
    store.nodes.now_s += 5 * GRACE_S
    if other == "lost its data":
        store.nodes.lose_memory(store.last)
    store.nodes.down = {store.last} if other == "is down" else set()
    assert store.program.listed() == [b"k"]
    store.repair()
    assert store.program.call("entry", None).version[1] == counter


@pytest.mark.parametrize("counter", ["dated", "of an earlier release"])
def test_the_last_copy_of_a_late_write_survives_on_a_node_that_lags(counter: str) -> None:
    store = Store()
    store.nodes.down = {store.first}
    store.live(2)
    store.nodes.down = set()
    put(store.nodes, store.map, "k", b"v", store.nodes.now_ms() * 1000 if counter == "dated" else 1, store.first)
    store.nodes.lose_memory(store.last)  # it had the other copy
    store.nodes.now_s += GRACE_S
    store.repair()
    assert store.nodes.holders(store.map, "k") == dict.fromkeys("abc", b"v")


def test_the_status_names_a_node_whose_clock_is_wrong() -> None:
    store = Store()
    store.nodes.ahead_ms = {"a": -2 * GRACE_MS, "b": 600_000}
    status = status_of(store.repair(), store.map, None)
    assert ["120 minutes behind" in node.trouble or node.trouble for node in status.nodes] == [True, "", ""]
    assert not status.well


def test_tombstones_stay_while_two_nodes_are_away_since_no_quorum_could_outvote_them() -> None:
    store = Store()
    store.program.call("set", b"5", None)
    store.nodes.down = {store.first}
    store.program.call("delete")
    store.live(0.4)
    store.nodes.down = {store.first, store.last}
    store.live(2)
    store.nodes.down = {store.last}
    assert Program(store.nodes, store.map, 2).get() is None
