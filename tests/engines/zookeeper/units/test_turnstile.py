"""Entering, renewing and leaving on ZooKeeper: against the engine in memory, and in each race."""

import contextlib
import random
from typing import Any
from unittest.mock import Mock

import pytest

from holdfast.contract import TOMBSTONE_S
from holdfast.engines.common.queue_change import QueueChange, QueueTime
from holdfast.engines.zookeeper import state
from holdfast.engines.zookeeper.errors import exceptions
from holdfast.engines.zookeeper.listing import look
from holdfast.engines.zookeeper.requests import NoAuthError, UnimplementedError
from holdfast.errors import Misuse, OutcomeUnknown, Unavailable, Unsupported
from holdfast.model import ADMITTED, WANTED, State, Turnstile, WaitedClaim
from tests.support.zookeeper_rig import BROKEN, FULL_COUNTER, LOCK, PAIR, PARTY, Keeper, Znode


@pytest.mark.parametrize("seed", range(6))
def test_replies_and_admissions_equal_those_of_the_common_rule(me: Keeper, other: Keeper, seed: int) -> None:
    chance = random.Random(seed)
    me.server.counter = FULL_COUNTER - 4 if seed % 2 else 0
    me.turnstile = PAIR
    other.turnstile = Turnstile("semaphore", "x", 2 + seed % 3)
    live: dict[str, Keeper] = {}
    expected = None
    for number in range(40):
        id = chance.choice([*live, *[str(number)] * 3])
        client = live.setdefault(id, chance.choice([me, other]))
        rule = QueueChange(expected, client.turnstile, QueueTime(0, 0))
        option = chance.random() < 0.3
        weight = chance.choice([1, 1, 2])
        me.signals.clear()
        if id in rule.claims:
            assert client.leave(id, tombstone=option) == rule.leave(id, option)
        else:
            assert client.enter(id, weight, nowait=option).state is rule.enter(client.claim(id, weight), option).state
        me.server.settle()
        due = [signal for _, signal in rule.signals if signal.kind == ADMITTED and live[signal.key] is me]
        assert sorted(signal for signal in me.signals if signal.kind != WANTED) == sorted(due)
        expected = rule.after
        live = {id: live[id] for id in rule.claims}
        for id, client in live.items():
            status = client.renew(id)
            assert (status.state, status.wanted) == (rule.status(id).state, rule.status(id).wanted)
    for id, client in live.items():
        client.leave(id)
    me.assert_nothing_is_left()


@pytest.mark.parametrize(("queue", "first_leave"), [(LOCK, ["Delete", "Delete"]), (PARTY, ["Delete"])])
def test_only_the_first_use_of_a_name_deletes_its_queue(
    me: Keeper, other: Keeper, queue: Turnstile, first_leave: list[str]
) -> None:
    me.turnstile = other.turnstile = queue
    for client, leave in [(me, first_leave), (me, ["Delete"]), (other, ["Delete"])]:
        client.enter("a")
        assert "Sync" not in client.sent
        assert client.leave("a")
        assert client.sent == leave
    me.enter("a")
    assert me.sent == ["Create2", "GetChildren"]


def enter_without_reply(me: Keeper, *, has_arrived: bool = True) -> None:
    if has_arrived:
        me.lose_reply("Create2")
    else:
        me.on("Create2", BROKEN)
    with pytest.raises(OutcomeUnknown):
        me.enter("a")


@pytest.mark.parametrize("has_arrived", [False, True])
@pytest.mark.parametrize("then", ["enter", "renew", "leave", "tombstone"])
def test_an_enter_without_a_reply_leaves_no_second_claim(
    me: Keeper, other: Keeper, has_arrived: bool, then: str
) -> None:
    other.enter("o")
    enter_without_reply(me, has_arrived=has_arrived)
    exists = has_arrived or then == "enter"
    if then in ("enter", "renew"):
        assert getattr(me, then)("a").state is (State.WAITING if exists else State.GONE)
        assert ("Create2" in me.sent) == (exists and not has_arrived)
    assert me.leave("a", tombstone=then == "tombstone") == exists
    assert "a" not in me.stored
    me.assert_nothing_is_left()


def test_a_repeated_try_keeps_a_claim_that_is_waiting(me: Keeper, other: Keeper) -> None:
    me.enter("a")
    assert other.enter("o") == other.enter("o", nowait=True)
    me.server.settle()
    assert other.sent == ["Sync", "GetChildren"]


def test_of_two_znodes_of_a_claim_the_first_counts(me: Keeper) -> None:
    me.on("Create2", lambda request: (me.do(request), me.do(request))[1])
    assert me.enter("a").token == me.server.nodes[me.own("a").path].czxid
    assert me.sent.count("Create2") == 1
    assert me.stored == ["a"]


def test_a_claim_of_another_session_is_not_adopted(me: Keeper, other: Keeper) -> None:
    other.enter("a")
    with pytest.raises(Unavailable, match="earlier session"):
        me.enter("a")
    assert me.renew("a").state is State.GONE
    me.before("Exists", lambda: other.leave("a"))
    assert me.renew("a").state is State.GONE


@pytest.mark.parametrize("nowait", [False, True])
def test_a_tombstone_keeps_its_claim_out(me: Keeper, nowait: bool) -> None:
    me.leave("a")
    assert me.enter("a", nowait=nowait).state is State.TOMBSTONED
    assert ("Create2" in me.sent) != nowait
    assert me.stored == [""]


@pytest.mark.parametrize("nowait", [False, True])
@pytest.mark.parametrize("name", ["1c!2!1!-!o!0", "2c!later"])
def test_another_capacity_or_layout_is_refused_and_leaves_no_claim(me: Keeper, nowait: bool, name: str) -> None:
    me.server.nodes |= {me.parent: Znode(), f"{me.parent}/{name}": Znode()}
    with pytest.raises(Misuse):
        me.enter("a", nowait=nowait)
    assert "a" not in me.stored


def test_a_try_that_is_overtaken_leaves_only_a_want_note_and_old_notes_go(me: Keeper, other: Keeper) -> None:
    me.before("Create2", lambda: other.enter("o"))
    for _ in range(2):
        assert me.enter("a", nowait=True).state is State.BUSY
        assert me.stored == ["o", ""]
    assert me.sent == ["Sync", "GetChildren"]
    other.enter("p")
    other.leave("o")
    me.enter("a", nowait=True)
    assert me.stored == ["p", ""]
    other.leave("p")
    assert not me.enter("a").wanted
    assert me.stored == ["a"]


@pytest.mark.parametrize("tombstone", [False, True])
@pytest.mark.parametrize("has_arrived", [False, True])
def test_a_release_without_a_reply_ends_the_lease_and_succeeds_when_repeated(
    me: Keeper, tombstone: bool, has_arrived: bool
) -> None:
    me.enter("a")
    kind = "Transaction" if tombstone else "Delete"
    me.on(kind, lambda request: (has_arrived and me.do(request), BROKEN)[1])
    with pytest.raises(OutcomeUnknown):
        me.leave("a", tombstone=tombstone)
    assert me.state.compare(set()) == ([], False)
    if not has_arrived:
        assert me.renew("a").state is State.GONE
    assert me.leave("a")
    assert me.sent[0] == me.sent[-1] == "Delete"
    me.assert_nothing_is_left()


def test_an_enter_finishes_a_release_that_got_no_reply(me: Keeper) -> None:
    token = me.enter("a").token
    me.on("Delete", BROKEN)
    with pytest.raises(OutcomeUnknown):
        me.leave("a")
    assert me.enter("a").token > token


@pytest.mark.parametrize("was_released", [False, True])
def test_a_tombstone_remembers_whether_its_claim_was_released_or_evicted(
    me: Keeper, other: Keeper, was_released: bool
) -> None:
    me.enter("a")
    me.own("a").leaving = was_released
    assert other.leave("a")
    assert [me.leave("a", tombstone=True), me.leave("a")] == [was_released] * 2


def test_an_eviction_that_comes_too_late_reports_so(me: Keeper, other: Keeper) -> None:
    other.enter("a")
    me.state.knows_parent(me.parent)
    me.before("Delete", lambda: other.leave("a"))
    assert not me.leave("a")
    assert me.stored == [""]


def test_old_tombstones_are_deleted_with_the_next(me: Keeper) -> None:
    for id, after_s, count in [("a", 0, 1), ("b", TOMBSTONE_S, 2), ("c", 1, 2)]:
        me.server.now += after_s
        me.leave(id)
        assert len(me.stored) == count


def test_two_claims_that_are_renumbered_at_once_get_different_places(me: Keeper, other: Keeper) -> None:
    me.server.counter = FULL_COUNTER
    enter_without_reply(me)
    assert me.renew("a").state is State.GONE
    me.before("Transaction", lambda: other.enter("o"))
    assert me.enter("a").state is State.WAITING
    assert other.renew("o").state is State.ADMITTED
    other.leave("o")
    me.leave("a")
    assert me.parent not in me.server.nodes, "a new queue has a new counter"


@pytest.mark.parametrize(
    ("queue", "read"),
    [(LOCK, "GetChildren"), (PARTY, "Exists"), (Turnstile("election", "x", 1, announces=True), "GetChildren")],
)
@pytest.mark.parametrize("end", ["evicted", "session"])
def test_a_renewal_reads_one_znode_and_notices_the_end_of_its_claim(
    me: Keeper, other: Keeper, queue: Turnstile, read: str, end: str
) -> None:
    me.turnstile = other.turnstile = queue
    assert other.enter("a") == other.renew("a")
    assert other.sent == ["Confirm", read]
    assert not me.server.watches
    other.before(read, (lambda: me.leave("a")) if end == "evicted" else other.state.end_session)
    assert other.renew("a").state is State.GONE
    other.assert_nothing_is_left()


@pytest.mark.parametrize(
    ("reply", "counts"), [([NoAuthError()], True), (BROKEN, False), (exceptions.ThrottledOpError(), False)]
)
def test_a_renewal_counts_only_if_a_majority_has_answered(me: Keeper, reply: Any, counts: bool) -> None:
    me.enter("a")
    me.state.on_overload = overloaded = Mock()
    me.on("Confirm", reply)
    with contextlib.nullcontext() if counts else pytest.raises(Unavailable):
        me.renew("a")
    assert overloaded.called == isinstance(reply, exceptions.ThrottledOpError)


def test_a_server_without_containers_is_too_old(me: Keeper) -> None:
    me.on("CreateContainer", UnimplementedError())
    with pytest.raises(Unsupported):
        me.enter("a")


@pytest.mark.parametrize("is_evicted", [False, True])
def test_a_wait_is_noted_once_and_the_note_goes_after_its_claim(me: Keeper, other: Keeper, is_evicted: bool) -> None:
    me.enter("a")
    claim = WaitedClaim(*me.claim("a"))
    claim.waited_s = 3.0
    for creations in (1, 0):
        me.run(me.operations.renew([(LOCK, claim)]))
        assert me.stored == ["a", ""]
        assert me.sent.count("Create") == creations
    me.sees(lambda: other.enter("o"))
    assert [view.waited_s for view in me.run(look(me.state, LOCK)).claims] == [3, 0]
    (other if is_evicted else me).leave("a")
    if is_evicted:
        other.enter("o")
    me.run(me.operations.renew([(LOCK, claim)]))
    assert me.stored == ["o"]


def test_nothing_of_a_session_outlasts_it(me: Keeper) -> None:
    me.enter("a")
    me.leave("buried")
    me.run(look(me.state, LOCK))
    me.after("Create2", me.state.end_session)
    with pytest.raises(Unavailable, match="ended"):
        me.enter("b")
    me.assert_nothing_is_left()
    assert not any([me.state.parents, me.state.contents, me.state._tombstones])


def test_the_sessions_znodes_show_released_claims_that_are_back_and_live_ones_that_are_missing(me: Keeper) -> None:
    for id in ("held", "released"):
        me.enter(id)
    held, released = (me.own(id).path for id in ("held", "released"))
    me.leave("released", tombstone=True)
    enter_without_reply(me)
    paths = set(me.server.nodes)
    assert me.state.compare(paths | {released}) == ([released], False)
    assert me.state.compare(paths - {held}) == ([], True)


def test_the_cache_of_queues_is_bounded(me: Keeper, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(state, "MAX_NODES", 2)
    assert [me.state.knows_parent(name) for name in "abaca"] == [False, False, True, False, False]


def test_a_claim_that_fits_waits_behind_one_with_a_smaller_capacity(me: Keeper, other: Keeper) -> None:
    other.turnstile = Turnstile("semaphore", "x", 1)
    me.turnstile = Turnstile("semaphore", "x", 9)
    other.enter("a")
    other.enter("b")
    assert me.enter("m").state is State.WAITING
    assert me.sees(lambda: other.leave("a")) == ([ADMITTED], 1)


@pytest.mark.parametrize(("capacity", "weight"), [(1, 1), (2, 2)])
def test_a_hand_over_does_not_admit_a_claim_that_needs_more_room(me: Keeper, capacity: int, weight: int) -> None:
    me.turnstile = PAIR
    for id in "abc":
        me.enter(id)
    me.sees(lambda: me.leave("a"))
    me.turnstile = Turnstile("semaphore", "x", capacity)
    me.enter("m", weight)
    assert me.sees(lambda: me.leave("c")) == ([], 1)


def test_a_claim_whose_znode_goes_while_it_enters_gets_another(me: Keeper, other: Keeper) -> None:
    me.after("Create2", lambda: other.leave("a"))
    assert me.enter("a").state is State.ADMITTED
    assert me.stored == ["a"]


def test_a_claim_that_is_given_up_without_a_reply_stays_out(me: Keeper) -> None:
    enter_without_reply(me)
    me.leave("a", tombstone=True)
    assert me.enter("a").state is State.TOMBSTONED


@pytest.mark.parametrize("kind", ["Create2", "Transaction"], ids=["want note", "renumbering"])
def test_a_write_that_is_denied_is_reported(me: Keeper, other: Keeper, kind: str) -> None:
    other.enter("o")
    me.server.counter = FULL_COUNTER
    me.on(kind, NoAuthError())
    with pytest.raises(Misuse):
        me.enter("a", nowait=kind == "Create2")
