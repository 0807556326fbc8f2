"""Barriers and latches, step by step: their times, their writes, and the races around their record."""

import pytest

from holdfast import AcquireTimeout, LeaseLost, Misuse, OutcomeUnknown
from holdfast._runtime.threads import drive
from holdfast.core import barrier, latch
from holdfast.engines.memory import MemoryEngine
from holdfast.model import NEVER_S, CellReply
from tests.support.recipes import enter, evict, new_ops, then
from tests.support.scripted import done, says, unavailable
from tests.support.stage import TTL_S, fails

BARRIER = barrier.rules(MemoryEngine.capabilities, "b", 2, TTL_S)
LATCH = latch.rules(MemoryEngine.capabilities, "l", 2, TTL_S)


def update(stage, give_up_at=NEVER_S, **fields):
    async def changes(_):
        return fields

    return BARRIER.record.update(stage.session, changes, give_up_at)


def arrive(stage, timeout_s=None, party=None):
    return stage.start(barrier.Arrival(stage.session, BARRIER, party).wait(timeout_s))


def count_down(stage, parties, rules=LATCH):
    return [drive(latch.count_down(stage.session, rules, party)) for party in parties]


def assert_tidy(stage):
    assert not stage.session.turnstile_watchers
    stage.assert_tidy()


@pytest.mark.parametrize(("timeout_s", "writes"), [(0, [0]), (1, [0, 0.05])])
def test_a_refused_update_is_repeated_after_a_pause_while_there_is_time(stage, timeout_s, writes):
    stage.answers["put"] = [says(CellReply(False))]
    result, _ = stage.outcome(update(stage, stage.time + timeout_s, round=1))
    assert (result is AcquireTimeout) is (timeout_s == 0)
    assert stage.times("put") == writes
    assert_tidy(stage)


def test_a_record_of_a_later_layout_is_refused(stage):
    stage.run(update(stage, layout=2))
    assert stage.outcome(update(stage))[0] is Misuse


def test_a_party_takes_the_lock_only_for_a_full_round_and_then_tries_often(stage):
    waiting = arrive(stage)
    stage.until(1)
    assert set(stage.times("read")) == {0}
    stage.rival(BARRIER.record.lock, ttl_s=0.4)
    enter(stage, BARRIER.turnstile, "other", payload=b"other")
    assert stage.finish(waiting).outcome == (1, 1.53)
    assert stage.times("enter", BARRIER.record.lock) == [1, 1.265, 1.53]
    assert_tidy(stage)


def test_a_round_does_not_open_if_a_party_has_left_before_the_lock_was_taken(stage):
    enter(stage, BARRIER.turnstile, "other", payload=b"other")
    stage.answers["open"] = [then(lambda: evict(stage, BARRIER.turnstile))]
    assert stage.finish(arrive(stage, 1)).outcome == (AcquireTimeout, 1)
    assert not stage.sent("put")


@pytest.mark.parametrize(("party", "shown"), [("ada", "'ada'"), (None, "'test'")])
def test_a_timeout_names_who_was_there_and_leaves_once(stage, party, shown):
    assert str(stage.finish(arrive(stage, 1, party)).error).endswith(f"1 of 2 were still there: {shown}")
    assert len(stage.sent("leave", BARRIER.turnstile)) == 1
    assert_tidy(stage)


def test_a_party_reports_its_timeout_only_after_the_engine_has_removed_it(stage):
    stage.answers["leave"] = [unavailable]
    stage.finish(arrive(stage, 1))
    assert "leave leave enter open" in new_ops(stage)


def test_an_outage_does_not_delay_a_party_again_when_it_withdraws(stage):
    waiting = arrive(stage)
    stage.answers["read"] = [fails(Misuse("refused"))]
    stage.answers["leave"] = [unavailable] * 99
    assert stage.finish(waiting).outcome == (Misuse, 5.01)


@pytest.mark.parametrize(
    ("has_passed", "is_locked", "outcome"),
    [(True, False, (7, 1)), (True, True, (7, 6)), (False, True, (OutcomeUnknown, 6))],
)
def test_the_record_decides_what_a_timeout_means(stage, has_passed, is_locked, outcome):
    waiting = arrive(stage, 1)
    stage.until(0.5)
    if has_passed:
        stage.run(update(stage, round=7, passed={stage.queue(BARRIER.turnstile)[0].payload.decode().strip(): 7}))
    if is_locked:
        stage.rival(BARRIER.record.lock)
    assert stage.finish(waiting).outcome == outcome


@pytest.mark.parametrize(
    ("looks", "error"),
    [
        ([(164, True)], AcquireTimeout),
        ([(165, True)], LeaseLost),
        ([(100, True), (300, False), (364, True)], AcquireTimeout),
    ],
)
def test_a_party_gives_up_only_if_it_was_away_for_more_rounds_than_are_remembered(stage, looks, error):
    stage.run(update(stage, round=100))
    waiting = arrive(stage, 30)
    for count, (number, is_evicted) in enumerate(looks, 1):
        stage.run(update(stage, round=number))
        if is_evicted:
            evict(stage, BARRIER.turnstile)
        stage.until(6 * count)
    assert stage.finish(waiting).outcome[0] is error
    assert_tidy(stage)


def test_a_party_that_is_paused_while_it_withdraws_does_not_guess(stage):
    stage.answers["leave"] = [then(lambda: drive(update(stage, round=65)))]
    assert stage.finish(arrive(stage, 1)).outcome == (LeaseLost, 1)


def test_the_record_forgets_only_old_arrivals_that_have_left(stage):
    passed = {"old": 36, "recent": 37, "slow": 1}
    stage.run(update(stage, round=99, passed=passed))
    for name in ("slow", "other"):
        enter(stage, BARRIER.turnstile, name, ttl_s=0.4, payload=name.encode())
    assert arrive(stage).outcome == (100, 0)
    assert stage.run(update(stage))["passed"].keys() & passed.keys() == {"recent", "slow"}
    assert stage.outcome(barrier.drop(stage.session, BARRIER)) == (True, 0.5)
    assert stage.outcome(barrier.drop(stage.session, BARRIER)) == (False, 0.5)


@pytest.mark.parametrize(("groups", "hears", "at"), [(True, True, 1), (False, True, 1.03), (True, False, 3)])
def test_a_waiter_learns_by_a_signal_a_poll_or_its_last_look_that_a_latch_was_open(new_stage, groups, hears, at):
    stage = new_stage(groups=groups)
    stage.hears = hears
    rules = latch.rules(stage.engine.capabilities, "l", 2, TTL_S)
    waiting = stage.start(latch.wait(stage.session, rules, 3))
    stage.until(1)
    assert count_down(stage, "aabc", rules) == [1, 1, 0, 0]
    stage.run(latch.reset(stage.session, rules))
    assert stage.finish(waiting).outcome == (None, at)
    assert_tidy(stage)


@pytest.mark.parametrize(("counted", "timeout_s", "locks"), [("", 0, 0), ("", 1, 1), ("a", 1, 0)])
def test_a_waiter_takes_the_latchs_lock_only_to_mark_it_for_a_real_wait(stage, counted, timeout_s, locks):
    count_down(stage, counted)
    stage.calls.clear()
    assert stage.outcome(latch.wait(stage.session, LATCH, timeout_s)) == (AcquireTimeout, timeout_s)
    assert len(stage.sent("enter")) == locks


@pytest.mark.parametrize("earlier_reads", [0, 1])
def test_a_waiter_keeps_the_mark_that_another_has_just_set(stage, earlier_reads):
    stage.answers["read"] = [done] * earlier_reads + [then(lambda: count_down(stage, "a"))]
    assert stage.outcome(latch.wait(stage.session, LATCH, 1)) == (AcquireTimeout, 1)
    assert (len(stage.sent("put")), len(stage.sent("enter"))) == (1, 1 + earlier_reads)


def test_a_waiter_does_not_queue_for_the_latchs_lock(stage):
    stage.rival(LATCH.record.lock)
    stage.start(latch.wait(stage.session, LATCH, 1))
    assert len(stage.queue(LATCH.record.lock)) == 1


@pytest.mark.parametrize(("counted", "dropped_at", "outcome"), [("", 1, Misuse), ("a", 1, Misuse), ("ab", 2, None)])
def test_a_drop_waits_only_for_the_waiters_of_an_open_latch(stage, counted, dropped_at, outcome):
    waiting = stage.start(latch.wait(stage.session, LATCH, 3))
    count_down(stage, counted[:1])
    stage.until(1)
    assert not waiting.done()
    count_down(stage, counted[1:])
    assert stage.outcome(latch.drop(stage.session, LATCH)) == (True, dropped_at)
    assert stage.finish(waiting).outcome[0] is outcome
    assert not stage.run(latch.drop(stage.session, LATCH))


def test_a_repeated_count_does_not_reach_the_next_round(stage):
    stage.answers["put"] = [says(CellReply(False))]
    counting = stage.start(latch.count_down(stage.session, LATCH, "a"))
    stage.run(latch.reset(stage.session, LATCH))
    assert stage.finish(counting).result == 2


def test_a_restarted_party_counts_once_and_passes_with_its_former_self(stage):
    waiting = [arrive(stage, party="a"), arrive(stage, party="a")]
    stage.until(1)
    waiting.append(arrive(stage))
    assert [stage.finish(task).outcome for task in waiting] == [(1, 1)] * 3
    assert len(stage.sent("enter", BARRIER.record.lock)) == 1


def test_closing_the_client_ends_a_drop_that_waits_for_a_slow_party(stage):
    stage.run(update(stage, round=1, passed={"slow": 1}))
    enter(stage, BARRIER.turnstile, "slow", payload=b"slow")
    dropping = stage.start(barrier.drop(stage.session, BARRIER))
    stage.run(stage.session.close())
    assert stage.finish(dropping).outcome == (Misuse, 0.25)
