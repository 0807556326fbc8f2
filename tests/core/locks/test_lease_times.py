"""When extended and attached leases, and those of a set, are renewed and end."""

from unittest.mock import Mock

import pytest

from holdfast import model
from holdfast.core import claim_layers
from holdfast.core.locks import detaching, extending, several
from holdfast.core.locks import lease as leases
from holdfast.core.renewal.helper import HelperProcess
from holdfast.errors import AcquireTimeout, LeaseLost, Misuse, Unavailable, Unsupported
from holdfast.model import NEVER_S, ClaimStatus, Signal, State
from tests.support.scripted import LOCK, START_S, done, says, unavailable
from tests.support.stage import TRUSTED_S, TTL_S, Cancelled, fails, named


def lease_of(stage, **terms):
    return leases.hand_out(leases.LeaseBase(stage.session, stage.hold(**terms)))


@pytest.mark.parametrize(
    ("terms", "seconds", "lost_at", "told"),
    [
        ({"renews": False}, 20, [21], "add"),
        ({"renews": False}, 2, [TRUSTED_S], "add"),
        ({"max_hold_s": 3}, 5, [6], "update"),
        ({"max_hold_s": 20}, 2, [20], "update"),
        ({"renews": False, "max_hold_s": 3}, 1, [3], "add"),
        ({}, 2, [], "update"),
    ],
)
def test_an_extension_is_confirmed_at_once_and_never_shortens_a_lease(stage, terms, seconds, lost_at, told):
    lease = lease_of(stage, **terms)
    stage.until(1)
    helper = stage.renewer.helper_process = Mock(HelperProcess)
    stage.latency_s = 0.5
    assert stage.outcome(extending.extend(stage.session, [lease], seconds)) == (None, 1.5)
    assert helper.method_calls[0][0] == told
    assert lease.remaining_s == pytest.approx(min([1 + TRUSTED_S, *lost_at]) - 1.5)
    assert not lease._claim_state.watchers
    stage.until(30)
    assert stage.told("lost") == lost_at
    assert ("extend()" in lease._claim_state.why) is bool(lost_at)


@pytest.mark.parametrize(
    ("asked_at", "is_down", "outcome"),
    [(4.5, False, (None, 6)), (1, True, (Unavailable, 6)), (9, True, (LeaseLost, TRUSTED_S))],
)
def test_only_a_renewal_from_after_the_call_confirms_an_extension(stage, asked_at, is_down, outcome):
    lease = lease_of(stage)
    stage.latency_s = 1
    stage.down = is_down
    stage.until(asked_at)
    assert stage.outcome(extending.extend(stage.session, [lease], 60)) == outcome


@pytest.mark.parametrize(("terms", "at"), [({"max_hold_s": 3}, 3), ({}, TRUSTED_S)])
def test_a_lease_cannot_be_extended_at_its_end_even_before_the_renewer_sees_it(stage, terms, at):
    lease = lease_of(stage, **terms)
    stage.time += at
    assert lease.remaining_s == 0
    assert stage.start(extending.extend(stage.session, [lease], 60)).outcome == (LeaseLost, at)


def detach(stage, lease, wait_s=None):
    return stage.run(detaching.detach(stage.session, lease, wait_s))


def attach(stage, text, ttl_s=None):
    detached = detaching.parse(stage.session, text, ttl_s)
    stage.run(detaching.attach(stage.session, detached))
    return leases.hand_out(leases.LeaseBase(stage.session, detached.claim_state))


@pytest.mark.parametrize(("wait_s", "ttls"), [(None, [12]), (12, [12]), (60, [12, 60])])
def test_a_detach_outwaits_a_renewal_and_its_last_request_names_the_wait_and_no_inbox(stage, wait_s, ttls):
    lease = lease_of(stage)
    stage.latency_s = 0.25
    stage.until(4)
    stage.calls.clear()
    text = detach(stage, lease, wait_s)
    stage.until(10)
    assert stage.calls[0].at == pytest.approx(4.25, abs=0.006)
    assert [(call.args[0].ttl_s, call.args[0].inbox) for call in stage.calls] == [(ttl_s, "") for ttl_s in ttls]
    detached = detaching.parse(stage.session, text)
    assert (detached.ttl_s, detached.wait_s, detached.ticket_s) == (12, ttls[-1], 24)
    stage.assert_tidy()


@pytest.mark.parametrize("renews", [True, False])
def test_a_failed_detach_leaves_the_lease_as_it_was(stage, renews):
    lease = lease_of(stage, renews=renews)
    helper = stage.renewer.helper_process = Mock(HelperProcess)
    stage.answers["renew"] = [fails(Cancelled())]
    with pytest.raises(Cancelled):
        detach(stage, lease)
    assert (lease.state, lease._claim_state.claim.inbox) == ("HELD", stage.inbox)
    assert [call[0] for call in helper.method_calls] == ["drop"] + ["add"] * renews


@pytest.mark.parametrize("confirmed", [0, 1])
def test_a_lease_that_is_gone_at_any_request_is_not_detached(stage, confirmed):
    lease = lease_of(stage)
    stage.answers["renew"] = [done] * confirmed + [says({lease._claim_state.claim.id: ClaimStatus(State.GONE)})]
    for _ in range(2):
        with pytest.raises(LeaseLost):
            detach(stage, lease, 60)
    assert len(stage.sent("renew")) == confirmed + 1


@pytest.mark.parametrize(("latency_s", "answer"), [(0, done), (0, unavailable), (1, done)])
def test_the_longer_wait_is_sent_again_if_a_renewal_has_come_between(stage, latency_s, answer):
    lease = lease_of(stage)
    stage.latency_s = 0.5
    task = stage.start(detaching.detach(stage.session, lease, 60))
    stage.until(0.75)
    stage.latency_s = latency_s
    stage.answers["renew"] = [answer]
    stage.registry.hurry(lease._claim_state, stage.time)
    stage.finish(task)
    renewals = stage.sent("renew")
    assert [call.args[0].ttl_s for call in renewals] == [12, 60, 12, 12, 60]
    assert renewals[1].give_up_at == TRUSTED_S
    assert renewals[3].at >= 0.75 + latency_s


@pytest.mark.parametrize(("wait_s", "has_failed"), [(None, False), (60, False), (60, True)])
@pytest.mark.parametrize("extension_s", [1, 40])
def test_the_limit_of_a_hold_runs_on_while_the_lease_is_detached(stage, wait_s, has_failed, extension_s):
    lease = lease_of(stage, max_hold_s=20)
    stage.run(extending.extend(stage.session, [lease], extension_s))
    stage.until(2)
    stage.latency_s = 0.25
    text = detach(stage, lease, wait_s)
    stage.until(7)
    if has_failed:
        stage.ask(*stage.engine.renew([(LOCK, lease._claim_state.claim)]))
    attach(stage, text)
    stage.until(45)
    assert stage.told("lost") == [max(20, extension_s) - 0.25], "the last reply's time counts twice, which is safe"


def test_a_lease_whose_hold_is_over_is_freed_and_not_attached(stage):
    text = detach(stage, lease_of(stage, max_hold_s=3))
    stage.until(3)
    stage.events.clear()
    with pytest.raises(LeaseLost, match="max_hold_s"):
        attach(stage, text)
    assert not stage.queue()
    assert not stage.events
    stage.assert_tidy()


@pytest.mark.parametrize(
    ("ttl_s", "trusted_s", "renewed_at"), [(None, TRUSTED_S, [4]), (12, TRUSTED_S, [4]), (6, 5.938, [0, 2, 4])]
)
def test_an_attached_lease_goes_on_with_what_its_sender_knew_and_with_its_own_ttl(stage, ttl_s, trusted_s, renewed_at):
    sent = lease_of(stage)
    claim_layers.open_cell(sent._claim_state)
    sent._claim_state.unanswered()
    text = detach(stage, sent)
    stage.continuity.lost("restart", 1)
    lease = attach(stage, text, ttl_s)
    held = lease._claim_state
    assert (lease.token, claim_layers.open_cell(held), held.needs_tombstone) == (sent.token, 2, True)
    assert lease.remaining_s == pytest.approx(trusted_s)
    stage.until(5)
    assert stage.told("renewed") == renewed_at
    stage.release(held)
    stage.until(5)
    assert not stage.queue(held.ticket.turnstile)


@pytest.mark.parametrize(("wait_s", "ticket_s"), [(None, 24), (60, 120), (8, 24)])
def test_a_ticket_outlasts_every_text_of_its_lease_and_refuses_the_older_ones(stage, wait_s, ticket_s):
    first = detach(stage, lease_of(stage))
    lease = attach(stage, first, 6)
    second = detach(stage, lease, wait_s)
    stage.assert_tidy()
    turnstile = lease._claim_state.ticket.turnstile
    assert stage.queue(turnstile)[0].remaining_s == ticket_s
    with pytest.raises(LeaseLost, match="attached before"):
        attach(stage, first)
    held = attach(stage, second)._claim_state
    assert stage.queue(turnstile)[0].remaining_s == ticket_s
    stage.session.deliver(Signal(model.GONE, held.ticket.claim.id))
    assert held.ended == "lost"


def test_a_ticket_stays_while_the_engine_may_still_have_the_released_lease(stage):
    held = attach(stage, detach(stage, lease_of(stage)))._claim_state
    stage.registry.drop(held, 5)
    stage.until(1)
    assert stage.queue(held.ticket.turnstile)


@pytest.mark.parametrize("capabilities", [{"tied": True}, {"ttl_s": 12}])
def test_a_lease_that_lives_on_a_session_cannot_be_detached(new_stage, capabilities):
    stage = new_stage(**capabilities)
    with pytest.raises(Unsupported):
        detach(stage, lease_of(stage))


def gather(stage, timeout_s, **settings):
    _, specs = several.specs(stage.engine.capabilities, [*"cab"], {"ttl_s": TTL_S, **settings})
    gathering = several.Gathering(stage.session, specs, leases.LeaseBase)
    return gathering, stage.start(gathering.run(timeout_s, in_block=False))


@pytest.mark.parametrize(
    ("settings", "lost_at", "told"),
    [({}, [], "update"), ({"max_hold_s": 2}, [15] * 3, "update"), ({"renew": False}, [23.878, 23.878, 24.878], "drop")],
)
def test_the_limits_of_a_set_count_from_when_it_is_whole(stage, settings, lost_at, told):
    helper = stage.renewer.helper_process = Mock(HelperProcess)
    stage.rival(named("b"))
    gathering, task = gather(stage, None, **settings)
    stage.until(13)
    assert [len(stage.queue(named(name))) for name in "abc"] == [1, 2, 0]
    stage.remove(turnstile=named("b"))
    assert stage.finish(task).outcome == (None, 13)
    assert [name for name, args, _ in helper.method_calls if args][-3:] == [told] * 3
    stage.until(30)
    assert stage.told("lost") == lost_at
    assert stage.outcome(gathering.release()) == (LeaseLost if lost_at else None, 30)
    stage.assert_tidy()


@pytest.mark.parametrize(
    ("timeout_s", "outcome"),
    [(0, (AcquireTimeout, 0)), (3, (AcquireTimeout, 3)), (5.25, (AcquireTimeout, 5.5)), (9, (None, 6))],
)
def test_a_set_that_has_lost_a_lock_begins_anew_within_its_timeout_or_keeps_none(stage, timeout_s, outcome):
    stage.rival(named("c"))
    gathering, task = gather(stage, timeout_s)
    for view in stage.queue(named("a")):
        stage.remove(view.id, named("a"))
    stage.until(5)
    stage.latency_s = 0.5
    stage.remove(turnstile=named("c"))
    assert stage.finish(task).outcome == outcome
    assert len(gathering.leases) == len(stage.session.claim_states) == (0 if task.error else 3)
    assert stage.told("refused") == [0]


@pytest.mark.parametrize("is_released", [False, True])
def test_a_lease_that_is_over_is_not_renewed_for_a_detach(stage, is_released):
    lease = lease_of(stage)
    if is_released:
        stage.release(lease._claim_state)
    else:
        stage.time += TRUSTED_S
    with pytest.raises(LeaseLost):
        detach(stage, lease)
    assert not stage.sent("renew")


def test_a_ttl_that_a_delayed_renewal_could_cut_short_is_refused(stage):
    lease = lease_of(stage, max_hold_s=60)
    for wait_s in (11, NEVER_S):
        with pytest.raises(Misuse):
            detach(stage, lease, wait_s)
    text = detach(stage, lease, TTL_S)
    for ttl_s in (0, 13):
        with pytest.raises(Misuse):
            attach(stage, text, ttl_s)
    assert stage.ops() == ["enter", "renew"]


def test_an_attach_can_be_repeated_before_the_ticket_of_its_failed_attempt_has_left(stage):
    text = detach(stage, lease_of(stage))
    stage.registry.drop(stage.hold(named("y")), 5)
    stage.answers = {"renew": [fails(Misuse("refused"))], "leave": [unavailable]}
    with pytest.raises(Misuse):
        attach(stage, text)
    assert attach(stage, text).is_held
    assert len(stage.sent("leave")) == 2


def test_a_lease_that_has_expired_while_it_was_detached_is_lost(stage):
    text = detach(stage, lease_of(stage, max_hold_s=90), 20)
    stage.until(21)
    with pytest.raises(LeaseLost, match="ended before"):
        attach(stage, text)
    stage.assert_tidy()


@pytest.mark.parametrize("on_unsure", ["pass", "raise"])
def test_a_lease_is_unsure_after_a_failed_renewal_and_lost_before_the_renewer_sees_it(stage, on_unsure):
    lease = leases.LeaseBase(stage.session, stage.hold(), on_unsure)
    stage.down = True
    stage.until(4)
    assert (lease.state, lease.is_held) == ("UNSURE", True)
    if on_unsure == "pass":
        lease.ensure_held()
    else:
        with pytest.raises(LeaseLost, match="could not be renewed"):
            lease.ensure_held()
    stage.time = START_S + TRUSTED_S
    assert (lease.state, lease.is_held) == ("LOST", False)
    with pytest.raises(LeaseLost, match="it expired"):
        lease.ensure_held()
