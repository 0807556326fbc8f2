"""The callers of one client share a claim on an exclusive lock, in virtual time."""

import itertools

import pytest

from holdfast import model
from holdfast.contract import MOST_SPARE_TOKENS, LostRacesUnwritten
from holdfast.core import cell, claim_layers
from holdfast.core.contention import cohort, sweeper
from holdfast.core.locks import contended, detaching
from holdfast.core.locks.lease import LeaseBase
from holdfast.core.once.found_sessions import UncommittedMark
from holdfast.errors import AcquireTimeout, LeaseLost, Misuse, StaleToken
from holdfast.model import UNBOUNDED, Fence, Signal, Turnstile
from tests.support.scripted import LOCK
from tests.support.stage import TTL_S, Cancelled, fails, since_start

RWLOCK = Turnstile("rwlock", "x", UNBOUNDED)


def waiting(stage, size, turnstile=LOCK, **arguments):
    """Return callers that have waited for a second behind another client. All of them are in the local queue."""
    stage.rival(turnstile, weight=turnstile.capacity)
    stage.run(stage.session.listen())
    contended.local_queue_of(stage.session, stage.claim(turnstile))
    stage.until(0.5)  # the clock makes the spare tokens
    stage.calls.clear()
    tasks = [stage.acquire(turnstile, **arguments) for _ in range(size)]
    stage.until(1)
    return tasks


def admitted(stage, size, turnstile=LOCK, **arguments):
    """Return such callers, of whom the first has just got the lock."""
    tasks = waiting(stage, size, turnstile, **arguments)
    stage.remove(turnstile=turnstile)
    assert stage.finish(tasks[0]).outcome == (None, 1)
    stage.calls.clear()
    return tasks


def pass_on(stage, task):
    """Release a caller's lease, and return before its heir has woken."""
    stage.start(stage.session.release(task.claim_state))
    assert task.claim_state.heir


def serve(stage, tasks, work_s=0.0):
    """Let each caller hold the lock in turn, check that it is the only one, and return their tokens."""
    tokens = []
    for number, task in enumerate(tasks):
        assert stage.finish(task).error is None
        stage.until(since_start(stage.time) + work_s)
        assert not any(later.done() for later in tasks[number + 1 :])
        tokens.append(task.claim_state.holder_token)
        stage.release(task.claim_state)
    assert all(earlier < later for earlier, later in itertools.pairwise(tokens))
    return tokens


@pytest.mark.parametrize(("turnstile", "weight"), [(LOCK, 1), (RWLOCK, UNBOUNDED)], ids=["lock", "writers"])
def test_callers_hold_in_order_under_one_claim_and_the_last_has_its_token(stage, turnstile, weight):
    tasks = waiting(stage, 5, turnstile, weight=weight)
    rival, claim = stage.queue(turnstile)
    stage.remove(turnstile=turnstile)
    assert serve(stage, tasks) == [*range(claim.token - 4, claim.token + 1)]
    assert rival.token < claim.token - 4
    assert stage.ops() == ["enter", "leave"]
    assert [len(stage.told(kind)) for kind in ("waiting", "held", "handed_over", "released")] == [5, 5, 4, 1]
    stage.until(3)
    stage.assert_tidy()


def test_the_heir_begins_before_the_release_returns(stage):
    first, second = admitted(stage, 2)
    stage.release(first.claim_state)
    assert second.done()


def test_a_caller_that_nobody_follows_has_the_token_of_its_claim(stage):
    (task,) = admitted(stage, 1)
    assert task.claim_state.holder_token == stage.queue()[0].token


def test_without_spare_tokens_each_holder_has_its_own_claim(new_stage):
    stage = new_stage(spare_tokens="")
    serve(stage, admitted(stage, 4))
    assert len(stage.sent("leave")) == 4


def test_the_holders_of_a_semaphore_share_no_claim(stage):
    serve(stage, admitted(stage, 4, Turnstile("semaphore", "x", 1)))
    assert len(stage.sent("leave")) == 4


def test_a_claim_has_a_limited_number_of_spare_tokens(stage):
    tasks = admitted(stage, MOST_SPARE_TOKENS + 5)
    assert tasks[0].claim_state.tokens_left == MOST_SPARE_TOKENS


def test_a_claim_is_passed_on_for_100_ms_although_nobody_else_waits(stage):
    serve(stage, admitted(stage, 60), work_s=0.003)
    assert stage.times("leave") == [1.102, 1.18]


def test_callers_that_come_after_the_admission_wait_behind_other_clients(stage):
    tasks = admitted(stage, 3)
    stage.rival()
    late = stage.acquire()
    serve(stage, tasks)
    stage.until(2)
    assert [view.id for view in stage.queue()] == ["rival", late.claim_state.claim.id]


def test_the_next_claim_is_sent_while_the_last_holder_works(stage):
    first, last = admitted(stage, 2)
    stage.acquire()
    stage.release(first.claim_state)
    stage.until(1)
    assert last.done()
    assert stage.ops() == ["enter"]


def test_the_callers_behind_a_slow_holder_get_a_place_in_the_engines_queue(stage):
    first, second, _ = admitted(stage, 3)
    assert first.claim_state.footprint.wanted
    stage.until(2)
    assert stage.times("enter") == [pytest.approx(1 + cohort.LONGEST_S, abs=sweeper.SOON_S)]
    stage.release(first.claim_state)
    assert stage.finish(second).claim_state.holder_token > first.claim_state.token


@pytest.mark.parametrize("other", [{"ttl_s": 2 * TTL_S}, {"payload": b"other"}], ids=str)
def test_a_caller_with_other_options_neither_overtakes_nor_is_overtaken(stage, other):
    tasks = waiting(stage, 3)
    tasks += [stage.acquire(**options) for options in (other, {}, {}, other, other, {})]
    stage.remove()
    serve(stage, tasks, work_s=0.001)
    assert [task.claim_state.claim.ttl_s > TTL_S or bool(task.claim_state.claim.payload) for task in tasks] == [
        number in (3, 6, 7) for number in range(9)
    ]


def test_a_caller_with_other_options_gets_a_place_when_the_callers_ahead_have_given_up(stage):
    _, second = waiting(stage, 2)
    other = stage.acquire(payload=b"other")
    stage.until(1)
    assert not other.claim_state.token
    stage.cancel(second)
    stage.until(1)
    assert stage.queue()[-1].payload == b"other"


def test_each_holder_has_its_own_limits(stage):
    tasks = waiting(stage, 1, renews=False, max_hold_s=2)
    tasks.append(stage.acquire())
    stage.remove()
    stage.release(stage.finish(tasks[0]).claim_state)
    assert stage.finish(tasks[1]).claim_state.claim.id == tasks[0].claim_state.claim.id
    stage.until(100)
    assert not tasks[1].claim_state.ended


def become_unsure(stage, holder):
    stage.session.deliver(Signal(model.UNSURE, holder.claim.id))


def extend(stage, holder):
    claim_layers.extend(holder, stage.time, stage.time + 60)


def lose_data(stage, holder):
    stage.continuity.lost("restart")


def renew_slowly(stage, holder):
    stage.latency_s = 0.125
    stage.registry.hurry(holder, stage.time)
    stage.until(1)
    stage.latency_s = 0


@pytest.mark.parametrize("trouble", [become_unsure, extend, lose_data, renew_slowly])
def test_a_lease_in_doubt_is_not_passed_on(stage, trouble):
    first, second = admitted(stage, 2)
    trouble(stage, first.claim_state)
    stage.release(first.claim_state)
    assert stage.sent("leave")
    assert stage.finish(second).claim_state.holder_token > first.claim_state.token


def test_a_lost_lease_is_not_passed_on(stage):
    first, second = admitted(stage, 2)
    stage.registry.revoke(first.claim_state, "evicted")
    with pytest.raises(LeaseLost):
        stage.release(first.claim_state)
    assert stage.finish(second).outcome == (None, 1)
    assert second.claim_state.holder_token > first.claim_state.token


def test_after_an_unnoticed_eviction_all_tokens_are_below_the_successors_and_the_last_holder_is_told(stage):
    *tasks, last = admitted(stage, 3)
    stage.hears = False
    stage.remove(stage.queue()[0].id)
    stage.rival()
    tokens = [*serve(stage, tasks), stage.finish(last).claim_state.holder_token]
    assert max(tokens) < stage.queue()[0].token
    with pytest.raises(LeaseLost):
        stage.release(last.claim_state)


def test_a_claim_is_not_passed_on_after_a_cell_has_shown_a_successor(stage):
    first, second = admitted(stage, 2)
    stage.hears = False
    stage.remove(stage.queue()[0].id)
    stage.rival()
    stage.ask(stage.engine.open("c", Fence(LOCK.address, stage.queue()[0].token, "rival", 1)))
    with pytest.raises(StaleToken):
        stage.run(cell.open_cell(stage.session, "c", first.claim_state))
    with pytest.raises(LeaseLost):
        stage.release(first.claim_state)
    assert not second.done()


@pytest.mark.parametrize("is_evicted", [False, True])
def test_an_heir_that_wakes_too_late_asks_the_engine(stage, is_evicted):
    first, second = admitted(stage, 2)
    pass_on(stage, first)
    if is_evicted:
        stage.hears = False
        stage.remove(stage.queue()[0].id)
        stage.rival()
    stage.time += cohort.LONGEST_S
    stage.until(2)
    assert stage.ops()[0] == "renew"
    assert second.done() is not is_evicted


def test_a_second_release_does_not_touch_the_next_holder(stage):
    first, second, third = admitted(stage, 3)
    stage.release(first.claim_state)
    stage.finish(second)
    stage.release(first.claim_state)
    stage.registry.drop(first.claim_state)
    stage.until(1)
    assert (stage.ops(), third.done(), second.claim_state.ended) == ([], False, "")
    serve(stage, [second, third])
    assert stage.ops() == ["leave"]


def test_an_heir_that_is_cancelled_before_it_wakes_frees_the_lock(stage):
    first, second, third = admitted(stage, 3)
    pass_on(stage, first)
    stage.cancel(second)
    assert stage.finish(third).outcome == (None, 1)
    assert third.claim_state.holder_token > first.claim_state.token


def test_closing_ends_a_cohort(stage):
    first, *others = admitted(stage, 4)
    pass_on(stage, first)
    stage.run(stage.session.close())
    assert {stage.finish(task).outcome for task in others} == {(Misuse, 1)}
    assert not stage.queue()


def test_a_detached_lease_keeps_its_token_and_its_claim_is_not_passed_on(stage):
    first, second, _ = admitted(stage, 3)
    lease = LeaseBase(stage.session, first.claim_state)
    detached = detaching.parse(stage.session, stage.run(detaching.detach(stage.session, lease)))
    stage.run(detaching.attach(stage.session, detached))
    assert detached.claim_state.holder_token == lease.token == stage.queue()[0].token - 2
    assert not second.done()
    stage.release(detached.claim_state)
    assert stage.finish(second).claim_state.holder_token > first.claim_state.token


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_caller_that_gives_up_leaves_its_place_to_the_next(stage, is_cancelled):
    (hasty,) = waiting(stage, 1, timeout_s=1.5)
    patient = [stage.acquire(), stage.acquire()]
    stage.rival(claim_id="later")
    stage.until(1.5)
    if is_cancelled:
        stage.cancel(hasty)
    assert stage.finish(hasty).outcome[0] is (Cancelled if is_cancelled else AcquireTimeout)
    stage.remove()
    serve(stage, patient)
    assert [op for op in stage.ops() if op != "renew"] == ["enter", "leave"]
    assert [view.id for view in stage.queue()] == ["later"]


def test_a_caller_in_anothers_place_waits_on_after_lost_races(stage):
    hasty, patient = waiting(stage, 2)
    stage.cancel(hasty)
    stage.answers["renew"] = [fails(LostRacesUnwritten("raced"))] * 999
    patient.claim_state.mailbox.post(Signal(model.NUDGE))
    stage.until(7)
    stage.answers.clear()
    stage.remove()
    assert stage.finish(patient).error is None


def test_a_claim_that_names_a_mark_of_once_is_not_passed_on(stage):
    first, _ = admitted(stage, 2)
    UncommittedMark(stage.session, first.claim_state)
    stage.release(first.claim_state)
    assert stage.sent("leave")


def test_an_admission_that_comes_with_a_cancellation_serves_the_next_caller(stage):
    first, second = waiting(stage, 2)
    stage.remove()
    stage.cancel(first)
    assert stage.finish(second).outcome == (None, 1)
    assert stage.ops() == ["enter"]


def test_a_writers_place_is_not_left_to_later_writers(stage):
    stage.rival(RWLOCK)
    contended.local_queue_of(stage.session, stage.claim(RWLOCK))
    stage.acquire(RWLOCK, weight=UNBOUNDED, timeout_s=1)
    stage.acquire(RWLOCK, weight=UNBOUNDED)
    stage.rival(RWLOCK, "reader")
    stage.until(2)
    assert [view.admitted for view in stage.queue(RWLOCK)] == [True, True, False]
