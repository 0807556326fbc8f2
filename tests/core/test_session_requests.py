"""Which requests a session sends after each outcome and signal, when, and with which timeouts."""

from itertools import pairwise
from unittest.mock import Mock

import pytest

from holdfast import model
from holdfast.contract import Switching, UnfitServer
from holdfast.core import batches
from holdfast.errors import Misuse, Unavailable
from holdfast.model import NEVER_S, ClaimStatus, Signal, State
from tests.support.scripted import LOCK, START_S, Box, done, reply_lost, request_lost, says, unavailable
from tests.support.stage import TRUSTED_S, Cancelled, fails, named, since_start


@pytest.mark.parametrize(("timeout_s", "ends_at"), [(NEVER_S, 5), (2, 2), (9, 5)])
@pytest.mark.parametrize("error", [Unavailable, Switching])
def test_retries_slow_down_except_in_a_switch_and_each_gets_half_of_the_time_left(stage, error, timeout_s, ends_at):
    stage.answers["ping"] = [fails(error("away")) for _ in range(99)]
    tracker = Mock()
    assert stage.outcome(stage.session.call(stage.engine.ping(), START_S + timeout_s, tracker)) == (
        Unavailable,
        ends_at,
    )
    assert tracker.unanswered.called is (error is Switching)
    assert not stage.continuity.is_reached
    for attempt, (call, retry) in enumerate(pairwise(stage.calls), 1):
        longest_s = 0.05 if error is Switching and call.at < 3 else 1
        assert abs(retry.at - min(ends_at, call.at + 0.75 * min(longest_s, 0.01 * 2**attempt))) < 1e-5
        assert abs(call.timeout_s - max(0.25, (ends_at - call.at) / 2)) < 1e-5
        assert call.give_up_at == timeout_s


def test_an_answer_shows_that_the_server_was_there_when_the_latest_request_began(stage):
    for at, latency_s in ((0, 2), (1, 0.5)):
        stage.until(at)
        stage.latency_s = latency_s
        stage.start(stage.session.call(stage.engine.ping()))
    stage.until(3)
    assert (stage.continuity.is_reached, since_start(stage.continuity.heard_at)) == (True, 1)


def test_a_subscription_does_not_show_that_the_server_still_had_its_data(stage):
    stage.until(0)
    stage.start(stage.session.call(stage.engine.ping()))
    stage.until(5)
    stage.start(stage.session.listen())
    stage.until(6)
    assert (stage.session.listening, since_start(stage.continuity.heard_at)) == (True, 0)


def test_a_last_attempt_that_runs_out_of_time_does_not_hide_the_reason(stage):
    async def attempt(timeout_s):
        await stage.session.runtime.sleep(min(timeout_s, 0.3))
        raise Unavailable("no reply" if timeout_s < 0.6 else "too few replicas")

    with pytest.raises(Unavailable, match=r"no reply; before that: too few replicas$"):
        stage.run(stage.session.retry("ping", attempt))


def test_neither_an_unfit_server_nor_a_closed_client_is_retried(stage):
    stage.answers["ping"] = [fails(UnfitServer("unfit")), fails(Misuse("refused")), unavailable]
    assert stage.outcome(stage.session.call(stage.engine.ping())) == (UnfitServer, 0)
    assert stage.outcome(stage.session.call_many([stage.engine.ping()])) == (Misuse, 0)
    stage.run(stage.session.close())
    assert stage.outcome(stage.session.call(stage.engine.ping())) == (Misuse, 0)


@pytest.mark.parametrize(("timeout_s", "batch_s"), [(NEVER_S, 5), (3, 1.5), (0, 0.25)])
@pytest.mark.parametrize("failure", [unavailable, reply_lost])
def test_a_batch_leaves_half_of_the_time_to_retry_its_failures_alone(stage, timeout_s, batch_s, failure):
    stage.answers = {"ping": [done, failure], "enter": [done, failure]}
    pings = [stage.engine.ping() for _ in range(2)]
    assert stage.run(stage.session.call_many(pings, START_S + timeout_s)) == [None, None]
    claims = [stage.claim(named(name)) for name in range(2)]
    stage.latency_s = 0.125
    stage.run(batches.enter_many(stage.session, claims, give_up_at=START_S + timeout_s))
    for op in ("ping", "enter"):
        first, _, retry = stage.sent(op)
        assert (first.timeout_s, retry.give_up_at) == (batch_s, timeout_s)
    assert [claim.needs_tombstone for claim in claims] == [False, failure is reply_lost]
    assert [since_start(claim.validity.deadline) for claim in claims] == [TRUSTED_S] * 2


@pytest.mark.parametrize("is_batch", [False, True])
@pytest.mark.parametrize(
    ("answer", "tombstones"), [(unavailable, []), (reply_lost, [True]), (fails(Cancelled()), [True])]
)
def test_a_failed_enter_is_undone_exactly_if_it_may_have_arrived(stage, is_batch, answer, tombstones):
    stage.answers["enter"] = [answer] * 2
    claim = stage.claim()
    session = stage.session
    assert stage.start(
        batches.enter_many(session, [claim], False, START_S) if is_batch else session.enter(claim, False, START_S)
    ).error
    stage.run(session.undo(claim))
    assert [tombstone for _, tombstone in stage.leaves()] == tombstones
    stage.assert_tidy()


@pytest.mark.parametrize(
    ("paused_s", "renewals", "is_unknown"), [(7.75, 0, False), (8, 1, False), (TRUSTED_S, 1, True)]
)
def test_a_lease_whose_reply_has_used_two_thirds_of_it_is_renewed_first(stage, paused_s, renewals, is_unknown):
    stage.latency_s = 1
    claim = stage.claim(renews=False)
    task = stage.start(stage.session.enter(claim, True, START_S + 60))
    stage.time += paused_s
    stage.latency_s = 0
    assert stage.finish(task).result.state is State.ADMITTED
    assert [call.give_up_at for call in stage.sent("renew")] == [60] * renewals
    assert claim.needs_tombstone is is_unknown


def test_an_own_renewal_counts_from_the_attempt_that_was_answered_within_the_lease(stage):
    held = stage.hold(renews=False)
    stage.latency_s = 1
    stage.answers["renew"] = [unavailable]
    stage.run(stage.session.renew_one(held))
    assert since_start(held.validity.deadline) == pytest.approx(stage.times("renew")[-1] + TRUSTED_S)
    short = stage.claim(ttl_s=0.125)
    stage.latency_s = 0.2
    stage.answers["renew"] = [says({short.claim.id: ClaimStatus(State.ADMITTED, 1)})]
    with pytest.raises(Unavailable, match="longer than the lease"):
        stage.run(stage.session.renew_one(short, stage.time))


@pytest.mark.parametrize(
    ("capabilities", "ops"),
    [({}, ["enter"]), ({"tied": True}, ["listen", "enter"]), ({"ttl_s": 9}, ["listen", "enter"])],
)
@pytest.mark.parametrize("is_batch", [False, True])
def test_a_client_listens_first_only_where_a_loss_comes_as_a_signal(new_stage, capabilities, ops, is_batch):
    stage = new_stage(**capabilities)
    stage.run(
        batches.enter_many(stage.session, [stage.claim()]) if is_batch else stage.session.enter(stage.claim(), True)
    )
    assert stage.ops() == ops
    assert stage.session.is_prepared


@pytest.mark.parametrize(("released_at", "returns_at"), [(1, 6), (9, TRUSTED_S)])
def test_a_release_in_an_outage_returns_at_the_end_of_the_patience_or_of_the_lease(
    stage, caplog, released_at, returns_at
):
    held = stage.hold(renews=False)
    stage.until(released_at)
    stage.down = True
    assert stage.outcome(stage.session.release(held)) == (None, returns_at)
    first, *retries = stage.sent("leave")
    assert (first.timeout_s, first.give_up_at, first.args[-1]) == (2.5, released_at + 5, False)
    assert all(call.args[-1] for call in retries)
    assert stage.told("released") == [released_at]
    assert "release of lock:x failed" in caplog.text
    stage.until(TRUSTED_S)
    stage.assert_tidy()


@pytest.mark.parametrize("is_batch", [False, True])
@pytest.mark.parametrize("answer", [request_lost, fails(Cancelled())])
def test_a_release_without_a_reply_is_repeated_at_once_with_a_tombstone(stage, is_batch, answer):
    held = stage.hold()
    stage.answers["leave"] = [answer]
    stage.start(batches.release_many(stage.session, [held]) if is_batch else stage.session.release(held))
    stage.until(9)
    assert stage.leaves() == [(0, False), (0, True)]
    stage.assert_tidy()


@pytest.mark.parametrize(("reports_first", "event"), [(False, ("lost", 1)), (True, ("released", 0))])
def test_a_batch_of_releases_finds_a_loss_unless_it_reports_first(stage, reports_first, event):
    held = stage.hold()
    stage.remove(held.claim.id)
    stage.latency_s = 1
    for _ in range(2):
        assert stage.outcome(batches.release_many(stage.session, [held], reports_first=reports_first)) == (None, 1)
    assert stage.events[-1] == event
    stage.assert_tidy()


@pytest.mark.parametrize(("error", "returns_at"), [(Unavailable("away"), 0), (Cancelled(), 5)])
def test_only_an_interrupted_caller_waits_for_its_leave_and_the_renewer_goes_on_at_once(stage, error, returns_at):
    held = stage.hold()
    stage.down = True
    assert stage.outcome(stage.session.undo_after(held, error)) == (None, returns_at)
    stage.down = False
    stage.until(returns_at)
    assert not stage.queue()


@pytest.mark.parametrize(
    ("kind", "is_held", "event", "renewals"),
    [
        (model.UNSURE, True, ("unsure", 1), [1]),
        (model.GONE, True, ("lost", 1), []),
        (model.WANTED, True, ("wanted", 1), []),
        (model.CHECK, True, ("held", 0), []),
        (model.CHECK, False, ("waiting", 0), [1]),
        (model.ADMITTED, False, ("held", 1), []),
    ],
)
def test_a_signal_takes_effect_at_once(stage, kind, is_held, event, renewals):
    stage.run(stage.session.listen())
    if not is_held:
        stage.rival()
    claim = stage.acquire().claim_state
    stage.until(1)
    stage.session.deliver(Signal(kind, claim.claim.id))
    stage.until(3)
    assert event in stage.events
    assert stage.times("renew") == renewals
    assert not claim.needs_tombstone


def test_watchers_share_a_subscription_which_the_last_one_ends(stage):
    session = stage.session
    first, second, late = Box(), Box(), Box()
    stage.answers["watch"] = [fails(Misuse("refused"))]
    assert stage.outcome(session.watch(LOCK, first)) == (Misuse, 0)
    assert not session.turnstile_watchers
    stage.calls.clear()
    for mailbox in (first, second):
        stage.run(session.watch(LOCK, mailbox))
    session.deliver(Signal(model.CHANGED, LOCK.address))
    stage.run(session.unwatch(LOCK, first))
    stage.run(session.unwatch(named("y"), first))
    stage.lose_signals()
    stage.latency_s = 1
    leaving = stage.start(session.unwatch(LOCK, second))
    stage.start(session.watch(LOCK, late))
    stage.finish(leaving)
    assert [len(mailbox.signals) for mailbox in (first, second, late)] == [1, 2, 1]
    stage.run(session.close())
    assert len(late.signals) == 2
    stage.run(session.unwatch(LOCK, late))
    assert stage.ops() == ["watch", "watch", "unwatch", "watch", "watch"]


@pytest.mark.parametrize("has_moved", [False, True])
def test_the_late_end_of_an_earlier_renewal_changes_nothing(stage, has_moved):
    stage.rival()
    waiter = stage.acquire(renews=has_moved)
    stage.until(1)
    stage.remove()
    stage.until(5)
    held = waiter.claim_state
    deadline = held.validity.deadline
    stage.registry.handle_failure(held, "late", stage.time, sent=START_S + 1)
    stage.registry.handle_reply(held, ClaimStatus(State.WAITING, wanted=True), START_S + 1)
    stage.registry.handle_reply(held, ClaimStatus(State.GONE), START_S - 1)
    assert (held.phase, held.validity.deadline, held.footprint.wanted) == ("held", deadline, False)
    assert held.needs_tombstone
    stage.registry.handle_failure(held, "new", stage.time, sent=START_S + 4)
    assert held.unsure
    stage.registry.handle_reply(held, ClaimStatus(State.WAITING), START_S + 1, is_own=True)
    assert held.ended == "lost"


def test_a_batch_does_not_wait_behind_single_enters_while_renewals_are_on_time(stage):
    while not stage.session.enters.is_full:
        assert stage.session.enters.try_take(object())
    stage.run(batches.enter_many(stage.session, [stage.claim(named(name)) for name in "ab"]))
    assert stage.times("enter") == [0, 0]
