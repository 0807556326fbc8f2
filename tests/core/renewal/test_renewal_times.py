"""When the renewer sends what, and when a lease ends."""

import weakref
from random import Random
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from holdfast import model
from holdfast.core import batches, claim_layers
from holdfast.core.claim_state import REFUTED
from holdfast.core.locks import lease as leases
from holdfast.core.renewal import queue, releases, renewer, schedule
from holdfast.core.renewal.helper import HelperProcess
from holdfast.errors import LeaseLost, Unavailable
from holdfast.model import NEVER_S, ClaimStatus, State, Turnstile
from tests.support.scripted import LOCK, START_S, Box, says, unavailable
from tests.support.stage import TRUSTED_S, TTL_S, fails, named, since_start


@pytest.mark.parametrize("refused_threads", [set(), {"renewal"}])
@pytest.mark.parametrize(("stop_s", "every_s"), [(None, 4), (2, 1.5)])
def test_renewals_and_deadlines_count_from_requests_and_not_from_replies(stage, stop_s, every_s, refused_threads):
    stage.latency_s = 0.5
    stage.refused_threads = refused_threads
    held = stage.hold(stop_s=stop_s)
    stage.until(2 * every_s + 1)
    assert stage.times("renew") == [every_s, 2 * every_s]
    assert stage.told("renewed") == [every_s + 0.5, 2 * every_s + 0.5]
    assert since_start(held.validity.deadline) == pytest.approx(2 * every_s + TRUSTED_S - (stop_s or 0))
    assert since_start(stage.continuity.heard_at) == 2 * every_s
    assert stage.continuity.has_claims
    assert held.pinned_session is stage.session
    stage.release(held)
    assert stage.leaves() == [(2 * every_s + 1, False)]
    assert (held.pinned_session, held.context) == (None, None)
    stage.assert_tidy()


def test_a_failed_renewal_is_repeated_with_half_of_the_time_left_and_reported_once(stage, caplog):
    held = stage.hold()
    stage.answers["renew"] = [unavailable] * 2
    stage.until(10)
    assert stage.times("renew") == [4, 4.75, 5.5, 9.5]
    for call in stage.sent("renew")[:3]:
        assert call.timeout_s == pytest.approx((TRUSTED_S - call.at) / 2)
    assert stage.told("unsure") == [4]
    assert caplog.messages == ["renewal of lock:x failed, retrying: scripted"]
    stage.release(held)
    assert stage.leaves() == [(10, True)]


@pytest.mark.parametrize(
    ("capabilities", "terms", "lost_at", "left_at", "why"),
    [
        ({}, {}, TRUSTED_S, [], "no renewal succeeded"),
        ({}, {"renews": False}, TRUSTED_S, [], "no renewal succeeded"),
        ({}, {"max_hold_s": 3}, 3, [3], "max_hold_s=3"),
        ({}, {"ends_when_unsure": True}, 4, [4], "on_unsure"),
        ({}, {"stop_s": 2}, 9.878, [], "no renewal succeeded"),
        ({"ttl_s": TTL_S}, {}, TRUSTED_S, [TRUSTED_S], "no renewal succeeded"),
        ({"ttl_s": TTL_S}, {"stop_s": 2}, 9.878, [TRUSTED_S], "no renewal succeeded"),
        ({"ttl_s": TTL_S}, {"stop_s": 2, "renews": False}, 9.878, [TRUSTED_S], "no renewal succeeded"),
        ({"renewed_by_any": False}, {}, TRUSTED_S, [TRUSTED_S], "no renewal succeeded"),
        ({"renewed_by_any": False, "tied": True}, {}, TRUSTED_S, [], "no renewal succeeded"),
        ({"anchors_partitions": True}, {}, TRUSTED_S, [], "no renewal succeeded"),
        ({}, {"turnstile": Turnstile("partition", "x", 1)}, TRUSTED_S, [], "no renewal succeeded"),
        (
            {"anchors_partitions": True},
            {"turnstile": Turnstile("partition", "x", 1)},
            TRUSTED_S,
            [TRUSTED_S],
            "no renewal",
        ),
    ],
)
def test_a_lease_is_lost_on_time_and_left_only_if_the_engine_would_keep_it(
    new_stage, caplog, capabilities, terms, lost_at, left_at, why
):
    stage = new_stage(**capabilities)
    stage.answers["renew"] = [unavailable] * 99
    held = stage.hold(**terms)
    called_at = []
    held.on_lost.append(lambda: called_at.append(since_start(stage.time)))
    assert stage.outcome(leases.wait_lost(stage.session, held, 1)) == (False, 1)
    assert stage.outcome(leases.wait_lost(stage.session, held, None)) == (True, lost_at)
    stage.until(20)
    assert called_at == stage.told("lost") == [lost_at]
    assert stage.times("leave") == left_at
    assert why in caplog.messages[-1]
    assert held.mailbox.signals[-1].kind == model.LOST
    assert (held.watchers, held.context) == ([], None)
    stage.assert_tidy()


@pytest.mark.parametrize(("state", "token_change"), [(State.WAITING, 0), (State.ADMITTED, 1), (State.ADMITTED, -1)])
@pytest.mark.parametrize(("stop_s", "at"), [(None, 4), (2, 1.5)])
def test_a_refuted_lease_is_lost_and_its_leave_is_tried_for_a_whole_ttl(stage, state, token_change, stop_s, at):
    held = stage.hold(stop_s=stop_s)
    stage.answers["renew"] = [says({held.claim.id: ClaimStatus(state, held.token + token_change)})]
    stage.answers["leave"] = [unavailable] * 99
    stage.until(at + TTL_S)
    assert stage.told("lost") == [at]
    assert stage.leaves() == [(at + 0.75 * retry, retry > 0) for retry in range(16)]
    for call in stage.sent("leave"):
        assert (call.timeout_s, call.give_up_at) == (2.5, max(at + TTL_S, call.at + 5))
    stage.assert_tidy()


def test_the_hold_ends_on_time_while_a_renewal_hangs_and_what_that_revives_is_left_again(stage):
    stage.hold(max_hold_s=5)
    stage.latency_s = 3
    stage.until(4)
    stage.latency_s = 0
    stage.until(20)
    assert stage.told("lost") == [5]
    assert stage.leaves() == [(5, True), (7, False)]
    assert stage.sent("leave")[-1].give_up_at == 4 + TTL_S


@pytest.mark.parametrize(("later_s", "calls"), [(0.75, [(4, 2)]), (1.25, [(4, 1), (5.25, 1)])])
def test_a_lease_is_renewed_up_to_a_twelfth_of_its_ttl_early_to_share_a_request(stage, later_s, calls):
    stage.hold()
    stage.hold(named("limited"), renews=False, max_hold_s=4.125)
    stage.until(later_s)
    stage.hold(named("y"))
    stage.until(7)
    assert [(call.at, len(call.args)) for call in stage.sent("renew")] == calls
    assert stage.told("lost") == [4.125]


def test_a_lease_that_a_slow_engine_has_left_out_is_renewed_again_without_a_pause(stage):
    first = stage.hold()
    stage.hold(named("y"))
    stage.answers["renew"] = [lambda do: {first.claim.id: do()[first.claim.id]}]
    stage.until(5)
    assert stage.times("renew") == [4, 4]


@pytest.mark.parametrize(("op", "times"), [("renew", [4, 4.1]), ("leave", [5, 5.75])])
def test_a_request_that_fails_by_a_bug_is_logged_and_repeated_after_a_pause(stage, caplog, op, times):
    stage.hold(max_hold_s=5)
    stage.answers[op] = [fails(KeyError("bug"))]
    stage.until(9)
    assert stage.times(op) == times
    assert "will be retried" in caplog.text
    caplog.clear()
    stage.assert_tidy()


def test_a_round_that_fails_by_a_bug_is_repeated_after_a_pause(stage, caplog):
    stage.hold()
    stage.until(3)
    stage.renewer.helper_process = Mock(HelperProcess, beat=Mock(side_effect=[KeyError("bug"), *[None] * 9]))
    stage.until(5)
    assert stage.times("renew") == [4.1]
    caplog.clear()


@pytest.mark.parametrize("stop_s", [None, 2])
def test_a_process_that_stood_still_relies_on_the_second_renewer_until_that_ones_deadline(stage, stop_s):
    held = stage.hold(stop_s=stop_s, renews=False)
    claim_layers.renew_also_by(held, lambda: START_S + 30)
    stage.until(40)
    assert stage.told("lost") == [30 - (stop_s or 0)]
    assert "no renewal" in held.why


@pytest.mark.parametrize("is_released", [False, True])
def test_a_lease_that_was_refuted_to_the_second_renewer_is_over_at_once(stage, is_released):
    held = stage.hold()
    claim_layers.renew_also_by(held, lambda: REFUTED)
    if is_released:
        assert stage.outcome(stage.session.release(held)) == (LeaseLost, 0)
    stage.until(4)
    assert "not confirm" in held.why
    assert not stage.sent("renew")


@pytest.mark.parametrize(("renews", "told"), [(True, ["add", "update", "drop"]), (False, ["drop"])])
def test_the_second_renewer_hears_of_each_step_of_a_renewed_lease(stage, renews, told):
    helper = stage.renewer.helper_process = Mock(HelperProcess)
    held = stage.hold(renews=renews)
    stage.until(5)
    stage.release(held)
    assert [name for name, args, _ in helper.method_calls if args == (held,)] == told


@pytest.mark.parametrize(
    ("has_ended", "closed_at"), [(lambda kill: True, 0), (lambda kill: kill, 1), (lambda kill: False, 2)]
)
def test_closing_gives_the_second_renewer_a_second_to_exit_and_another_to_die(stage, has_ended, closed_at):
    helper = stage.renewer.helper_process = Mock(HelperProcess, has_ended=has_ended)
    assert stage.outcome(stage.session.close()) == (None, pytest.approx(closed_at, abs=0.005))
    helper.dismiss.assert_called_once()


@pytest.mark.parametrize(("is_down", "sent_at"), [(False, [0, 0, 0.5, 0.5, 1, 1, 1.5]), (True, [0, 0, 0.5, 0.5])])
def test_closing_releases_in_batches_for_as_long_as_the_engine_answers(stage, monkeypatch, is_down, sent_at):
    monkeypatch.setattr(releases, "BATCH_SIZE", 2)
    monkeypatch.setattr(renewer, "BATCH_SIZE", 2)
    for name in range(7):
        stage.hold(named(name))
    stage.until(0)
    stage.latency_s = 0.5
    stage.down = is_down
    assert stage.outcome(stage.session.close()) == (None, sent_at[-1] + 0.5)
    assert stage.times("leave") == sent_at
    assert not stage.tasks


def test_closing_repeats_a_failed_leave_after_its_pause_and_ends_after_a_second(stage):
    stage.hold()
    stage.down = True
    assert stage.outcome(stage.session.close()) == (None, pytest.approx(1, abs=0.02))
    assert stage.times("leave") == pytest.approx([0, 0.75], abs=0.02)


@pytest.mark.parametrize("closes", [False, True])
def test_background_releases_go_in_batches_and_none_is_sent_twice(stage, monkeypatch, closes):
    monkeypatch.setattr(releases, "BATCH_SIZE", 2)
    for held in [stage.hold(named(name)) for name in range(3)]:
        stage.registry.drop(held, 1)
        assert held.pinned_session is stage.session
    stage.latency_s = 0.5
    stage.until(1.25)
    stage.renewer.wake()
    if closes:
        stage.run(stage.session.close())
    stage.until(2)
    assert stage.times("leave") == [1, 1, 1.25 if closes else 1.5]
    stage.assert_tidy()


def test_a_forked_child_neither_relies_on_its_parents_claims_nor_sends_anything_for_them(stage):
    helper = stage.renewer.helper_process = Mock(HelperProcess)
    held = stage.hold(ttl_s=60)
    claim_layers.renew_also_by(held, lambda: NEVER_S)
    lease = leases.LeaseBase(stage.session, held)
    dropped = stage.hold(named("y"))
    stage.run(stage.session.watch(LOCK, Box()))
    stage.registry.drop(dropped, 1)
    stage.calls.clear()
    stage.events.clear()
    session = stage.session
    session.abandon("forked")
    assert (lease.state, held.handle, session.turnstile_watchers) == ("LOST", None, {})
    assert held.is_over(stage.time)
    stage.assert_tidy()
    for protocol in (session.listen(), session.call_many([]), session.enter(stage.claim(), False)):
        assert stage.outcome(protocol) == (LeaseLost, 0)
    with pytest.raises(LeaseLost, match="forked"):
        session.call(stage.engine.ping())
    stage.run(session.undo(held))
    stage.run(session.undo(dropped))
    stage.until(30)
    assert stage.calls == stage.events == []
    helper.abandon.assert_called_once()


@pytest.mark.parametrize("has_begun", [False, True])
def test_a_cancelled_loop_starts_again_only_for_a_lease_in_use(stage, has_begun):
    stage.renewer.resume()
    assert not stage.tasks
    stage.hold()
    other = stage.hold(named("y"))
    stage.renewer.resume()
    (loop,) = stage.tasks
    if has_begun:
        stage.until(1)
    stage.cancel(loop)
    stage.renewer.recover(loop.protocol)
    stage.registry.drop(other)
    assert not stage.tasks
    stage.until(2)
    stage.renewer.resume()
    stage.until(5)
    assert (stage.times("leave"), stage.times("renew")) == ([2], [4])


@pytest.mark.parametrize(
    ("name", "op", "terms", "at"),
    [("renewal", "renew", {}, 4), ("release", "leave", {"max_hold_s": 3}, 3), ("losses", "look", {"ttl_s": 60}, 5)],
)
def test_work_that_was_cancelled_before_it_began_is_begun_again(stage, monkeypatch, name, op, terms, at):
    stage.hold(**terms)
    with monkeypatch.context() as patch:
        patch.setattr(stage, "spawn", lambda protocol, _: protocol.close())
        stage.until(at + 1)
    stage.renewer.recover(name)
    stage.until(at + 2)
    assert stage.times(op) == [at + 1]


def test_a_client_whose_renewals_are_late_takes_no_locks_until_it_has_caught_up(stage, monkeypatch, caplog):
    stage.hold()
    with monkeypatch.context() as patch:
        patch.setattr(queue, "CALLS", 0)
        for at, is_behind in ((7.75, False), (8, True), (8.5, True)):
            stage.until(at)
            stage.renewer.wake()
            stage.until(at)
            assert stage.renewer.behind is is_behind
        hasty = stage.acquire(named("y"), timeout_s=0.5)
        patient = stage.acquire(named("z"))
        batch = stage.start(batches.enter_many(stage.session, [stage.claim(named("batch"))]))
        stage.until(9.25)
    stage.renewer.wake()
    stage.until(10)
    assert (hasty.outcome, patient.outcome, batch.ended_at) == ((Unavailable, 9), (None, 9.25), 9.25)
    assert caplog.text.count("renewals are late") == 1
    assert not stage.session.enters.under_way


def test_repeated_losses_of_signals_cost_one_check_at_once_and_one_after_the_pause(stage, monkeypatch):
    monkeypatch.setattr(renewer, "CHECKED_CLAIMS", 1)
    stage.rival()
    waiter = stage.acquire()
    stage.hold(named("y"))
    stage.calls.clear()
    for at in (1, 1.02, 1.04):
        stage.until(at)
        stage.lose_signals()
    stage.until(3)
    assert [(call.at, call.args) for call in stage.calls] == [(at, (waiter.claim_state.claim,)) for at in (1, 1.1)]


def test_warnings_after_the_first_wait_for_a_second_or_for_the_clients_end(stage, caplog):
    stage.hold()
    for at, name, lines in ((0, "a", 1), (0.25, "b", 1), (0.5, "c", 1), (0.75, "d", 1), (1.5, "e", 2)):
        stage.until(at)
        stage.registry.warn("%s: %s", name, "why")
        stage.until(at)
        assert len(caplog.messages) == lines
    stage.run(stage.session.close())
    stage.registry.warn("%s: %s", "f", "why")
    assert caplog.messages == ["a: why", "b, c, d: why", "e: why", "f: why"]


@pytest.mark.parametrize("seed", range(3))
def test_the_schedule_gives_each_claim_once_at_its_latest_time_and_keeps_no_entry(seed):
    random = Random(seed)
    times = schedule.RenewalSchedule()
    claims = [
        SimpleNamespace(number=number, scheduled_at=NEVER_S, early_s=2, is_due=lambda _: False) for number in range(6)
    ]
    planned = {}
    for now in range(60):
        for claim in random.sample(claims, 2):
            planned[claim.number] = claim.wake_at = now + random.choice([0, 1, 2, 5, NEVER_S])
            times.add([claim])
            entries = len(times)
            times.add([claim])
            assert len(times) == entries
        assert times.next_at == min(planned.values())
        due = sorted(number for number, at in planned.items() if at <= now)
        assert sorted(claim.number for claim in times.take(now)) == due
        planned.update(dict.fromkeys(due, NEVER_S))
    times.take(100)
    assert len(times) == 0


def test_the_loop_is_woken_only_for_what_is_due_before_its_next_round(stage):
    stage.hold()
    stage.until(0)
    (loop,) = stage.tasks
    released = stage.hold(named("y"))
    stage.release(released)
    released = weakref.ref(released)
    assert released() is None
    assert not loop.mailbox.signals
    for name in range(2):
        stage.hold(named(name), max_hold_s=1)
        assert len(loop.mailbox.signals) == 1
    for _ in range(2):
        stage.renewer.wake()
        assert len(loop.mailbox.signals) == 2


def test_of_two_loops_that_are_started_together_one_runs(stage):
    stage.hold()
    stage.renewer._start()
    stage.until(0)
    (loop,) = stage.tasks
    stage.cancel(loop)
    stage.renewer.resume()
    stage.until(4)
    assert stage.times("renew") == [4]


def test_collected_leases_are_released_with_one_warning_that_names_the_live_ones(stage, monkeypatch):
    monkeypatch.setattr(renewer, "BATCH_SIZE", 2)
    held = [stage.hold(named(name)) for name in "abcd"]
    stage.until(1)
    for claim in held:
        leases.LeaseBase(stage.session, claim)
    stage.release(held[1])
    with pytest.warns(ResourceWarning, match="lock:a was never released, nor were those on lock:c, lock:d;"):
        stage.until(1)
    stage.assert_tidy()


def test_an_end_whose_effects_were_interrupted_is_made_up_for(stage):
    held = stage.hold()
    callback = Mock()
    held.on_lost.append(callback)
    held.revoke(stage.time, stage.time, "evicted")
    stage.until(4)
    callback.assert_called_once()
    assert not stage.queue()
    stage.assert_tidy()


def test_a_lease_is_still_renewed_after_a_schedule_full_of_outdated_entries_was_replaced(stage):
    stage.hold()
    stage.until(1)
    stage.renewer._timetable.add(SimpleNamespace(wake_at=START_S + 99, scheduled_at=NEVER_S) for _ in range(1100))
    stage.renewer.wake()
    stage.until(5)
    assert len(stage.renewer._timetable) < 9
    assert stage.times("renew") == [4]


def test_no_timer_is_left_after_a_leave_in_the_background_is_confirmed(stage):
    held = stage.hold()
    stage.latency_s = 0.5
    stage.registry.drop(held)
    stage.until(1)
    assert stage.times("leave") == [0]
    assert stage.renewer._wake_at == NEVER_S
