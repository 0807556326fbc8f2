"""The steps of one call of `once` and `once_per`: when it waits, what it records, and what a failure leaves."""

import json
from datetime import UTC, datetime, timedelta
from functools import partial
from types import SimpleNamespace
from zoneinfo import ZoneInfo

import pytest

from holdfast import HoldfastError, KeyReused, LeaseLost, Misuse, NoResult, OutcomeUnknown
from holdfast.core import once
from holdfast.core.locks.options import MAX_PAYLOAD
from holdfast.core.once import per_key, per_period, results
from holdfast.model import MARK, CellSnapshot, ClaimStatus, State, Turnstile
from tests.support.recipes import enter, late
from tests.support.scripted import START_S, says, unavailable
from tests.support.stage import TTL_S, Cancelled, fails

RECORD = Turnstile(MARK, "done:k", 1)
REFUSED = fails(HoldfastError("refused"))
MINUTE_BEGINS = 20
"""When the first whole minute begins on a stage."""


def key_run(stage, timeout_s=None, amount=1, **rules):
    function = partial(lambda amount: None, amount)
    return once.KeyRun(stage.session, "k", timeout_s, function, once.KeyRules(600, False)._replace(**rules))


def period_run(stage, timeout_s=None, at_most_once=False, name="k"):
    return once.PeriodRun(stage.session, name, timeout_s, once.Periods(60, 5, UTC, at_most_once))


def begun(stage, run):
    assert stage.run(run.begin(stage.hold()))
    return run


def records(stage):
    return [claim.payload for claim in stage.queue(RECORD)]


def last_run_at(at):
    record = {"once": 1, "at": START_S + at, "number": 0, "period_s": 1, "owner": "host"}
    return says(CellSnapshot(json.dumps(record).encode()))


@pytest.mark.parametrize(("new_run", "op"), [(key_run, "look"), (period_run, "open")])
def test_no_work_begins_on_a_reply_that_has_outlasted_the_lease(stage, new_run, op):
    stage.answers[op] = [late(stage, TTL_S)]
    assert stage.outcome(new_run(stage).begin(stage.hold()))[0] is LeaseLost


@pytest.mark.parametrize("at_most_once", [True, False])
@pytest.mark.parametrize("new_run", [key_run, period_run])
def test_a_duplicate_writes_nothing_and_needs_no_lease(stage, new_run, at_most_once):
    lease = stage.hold()
    first = new_run(stage, at_most_once=at_most_once)
    stage.run(first.begin(lease))
    stage.run(first.finish(7))
    assert (first.has_returned, first.result) == (True, 7)
    stage.answers = {"look": [late(stage, TTL_S)], "open": [late(stage, TTL_S)]}
    assert stage.run(new_run(stage, at_most_once=at_most_once).begin(lease)) is False
    assert len(stage.sent("put") + stage.sent("enter", RECORD)) == 1


def test_a_record_that_has_expired_on_the_way_is_not_written_again_without_the_lease(stage):
    lease = stage.hold()
    run = key_run(stage)
    stage.run(run.begin(lease))
    stage.answers["enter"] = [late(stage, 100_000)]
    stage.finish(stage.start(run.finish(7)))
    assert len(stage.sent("enter", RECORD)) == 1
    assert records(stage) == []


@pytest.mark.parametrize(("is_released", "at"), [(False, 15.2), (True, 5)])
def test_the_record_is_retried_for_a_ttl_while_the_lease_lasts(stage, is_released, at):
    lease = stage.hold()
    run = period_run(stage)
    stage.run(run.begin(lease))
    stage.answers["put"] = [unavailable] * 999
    finishing = stage.start(run.finish(7))
    if is_released:
        stage.release(lease)
    assert stage.finish(finishing).outcome == (OutcomeUnknown, at)


@pytest.mark.parametrize(
    ("op", "answer", "outcome"),
    [
        ("enter", fails(Cancelled()), (Cancelled, 0)),
        ("renew", fails(Cancelled()), (Cancelled, 0)),
        ("renew", REFUSED, (OutcomeUnknown, 0)),
        ("enter", says(ClaimStatus(State.BUSY)), (None, 0.1)),
    ],
)
def test_a_record_outlives_its_client_whatever_has_disturbed_its_write(stage, op, answer, outcome):
    run = begun(stage, key_run(stage))
    stage.answers[op] = [answer]
    assert stage.outcome(run.finish(7)) == outcome
    assert run.is_recorded is (outcome[0] is None)
    stage.run(stage.session.close())
    assert records(stage) == [b"7"]
    assert len(stage.told("held")) == 1, "hooks hear of the lock, but not of the record"


@pytest.mark.parametrize(
    ("size", "outcome", "recorded"), [(MAX_PAYLOAD, OutcomeUnknown, []), (MAX_PAYLOAD + 1, None, [b""])]
)
def test_only_a_large_record_that_is_refused_is_tried_without_its_result(stage, caplog, size, outcome, recorded):
    run = begun(stage, key_run(stage))
    stage.answers["enter"] = [REFUSED]
    assert stage.outcome(run.finish("x" * (size - 2)))[0] is outcome
    assert records(stage) == recorded
    assert ("will get no result" in caplog.text) is bool(recorded)


def test_a_delayed_record_of_an_earlier_run_stands(stage):
    run = begun(stage, key_run(stage))
    enter(stage, RECORD, "earlier", weight=1, payload=b"1")
    stage.run(run.finish({2}))
    assert run.result == 1


def test_a_forgotten_key_runs_again_whichever_mark_it_had(stage):
    lease = stage.hold()
    stage.run(key_run(stage, at_most_once=True).begin(lease))
    assert stage.outcome(key_run(stage, at_most_once=True).begin(lease))[0] is NoResult
    assert stage.run(once.forget(stage.session, "k"))
    run = key_run(stage, same_arguments=True)
    stage.run(run.begin(lease))
    stage.run(run.finish(7))
    assert stage.outcome(key_run(stage, amount=2, same_arguments=True).is_done())[0] is KeyReused
    assert [stage.run(once.forget(stage.session, "k")) for _ in range(2)] == [True, False]


def test_a_mark_is_removed_after_an_error_or_by_its_own_id(stage):
    stage.answers["renew"] = [REFUSED]
    assert stage.outcome(once.set_mark(stage.session, RECORD.name, 60))[0] is HoldfastError
    assert not records(stage)
    mark_id = stage.run(once.set_mark(stage.session, RECORD.name, 60))
    stage.assert_tidy()
    assert [stage.run(once.remove_mark(stage.session, RECORD.name, id)) for id in ("other", mark_id)] == [False, True]


@pytest.fixture
def transaction(monkeypatch):
    found = SimpleNamespace(waiters=[{}, {}], state="open", add=lambda _: found.state)
    monkeypatch.setattr(per_key, "transaction_of", lambda *_, **__: found)
    return found


@pytest.mark.parametrize(
    ("option", "state", "recorded"), [(None, "committed", [b"7"]), (None, "rolled back", []), (False, "open", [b"7"])]
)
def test_a_run_keeps_no_lock_for_a_transaction_that_has_ended_or_is_ignored(
    stage, transaction, option, state, recorded
):
    transaction.state = state
    run = begun(stage, key_run(stage, transaction=option))
    stage.run(run.finish(7))
    assert (records(stage), run.keeps_lease) == (recorded, False)
    assert (run.lock_timeout_s, key_run(stage, 3).lock_timeout_s) == (per_key.DEADLOCK_S, 3)


@pytest.mark.parametrize("is_shared", [True, False])
@pytest.mark.parametrize("end", ["commit", "rollback", "forget", "failed write"])
def test_the_end_of_a_transaction_frees_the_key_and_only_a_commit_records_it(
    stage, caplog, transaction, end, is_shared
):
    run = begun(stage, key_run(stage))
    if is_shared:  # the program has acquired the same lock
        run.handle = SimpleNamespace(_let_go=lambda: False)
    stage.run(run.finish(7))
    duplicate = key_run(stage)
    assert stage.run(duplicate.is_done())
    assert (duplicate.result, records(stage)) == (7, [])
    if end == "forget":
        assert stage.run(once.forget(stage.session, "k"))
    elif end == "failed write":
        stage.answers["enter"] = [REFUSED]
    if end == "rollback":
        run.abort()
    else:
        stage.run(run.commit())
    if end != "commit":  # these release in the background
        stage.until(0)
    assert bool(stage.queue()) is is_shared
    assert stage.run(key_run(stage).is_done()) is (end == "commit")
    assert ("may run again" in caplog.text) is (end == "failed write")
    caplog.clear()


@pytest.mark.parametrize(
    ("previous_call_s", "timeout_s", "runs"),
    [(None, 2, True), (None, 1, False), (1, 1, False), (54, 1, False), (55, 1, True), (65, 1, True), (66, 1, False)],
)
def test_an_early_call_waits_for_its_period_if_it_has_the_time_or_comes_from_a_timer(
    stage, caplog, previous_call_s, timeout_s, runs
):
    begins_at = MINUTE_BEGINS + 60
    called_at = begins_at - 2
    if previous_call_s:
        stage.until(called_at - previous_call_s)
        period_run(stage)
    stage.until(called_at)
    stage.answers["read"] = [last_run_at(MINUTE_BEGINS)]
    run = period_run(stage, timeout_s)
    assert stage.outcome(run.is_done()) == ((False, begins_at) if runs else (True, called_at))
    assert run.period.timestamp() == START_S + begins_at
    assert ("is skipped" in caplog.text) is (not runs and not previous_call_s)


@pytest.mark.parametrize(("step_s", "waits_s"), [(1, 1), (-30, 2)])
def test_an_early_call_waits_once_and_briefly_whatever_the_wall_clock_does(stage, step_s, waits_s):
    called_at = MINUTE_BEGINS + 58
    stage.until(called_at)
    run = period_run(stage)
    stage.wall = lambda: START_S + called_at + step_s
    for _ in range(2):
        stage.answers["read"] = [last_run_at(MINUTE_BEGINS)]
        assert stage.outcome(run.is_done()) == (False, called_at + waits_s)


@pytest.mark.parametrize(("ahead_s", "outcome"), [(7200, True), (7201, Misuse)])
def test_a_record_from_over_two_hours_ahead_shows_a_wrong_clock(stage, ahead_s, outcome):
    stage.answers["read"] = [last_run_at(ahead_s)]
    run = period_run(stage)
    assert stage.outcome(run.is_done())[0] is outcome
    assert run.last_run.startswith("host at 1970-01-01 02:16")


def test_only_with_at_most_once_a_duplicate_polls_instead_of_queueing(stage):
    queues = period_run(stage, 0.25)
    assert (queues.lock_timeout_s, stage.run(queues.waits_on())) == (0.25, False)
    polls = period_run(stage, 0.25, at_most_once=True)
    assert polls.lock_timeout_s is None
    outcomes = [stage.outcome(polls.waits_on()) for _ in range(5)]
    assert outcomes == [(True, 0.02), (True, 0.06), (True, 0.14), (True, 0.25), (False, 0.25)]


def test_a_client_remembers_the_calls_of_its_latest_names(stage, monkeypatch):
    monkeypatch.setattr(per_period, "REMEMBERED_CALLS", 2)
    previous = [per_period._note_call(stage.session, name, at) for at, name in enumerate("abacab")]
    assert previous == [None, None, 0, None, 2, None]


@pytest.mark.parametrize(
    ("last_at", "done", "at", "due"),
    [
        (58, 0, 62, None),
        (58, 0, 63, 1),
        (0, 0, 55, 1),
        (1, 0, 55, None),
        (-2, 0, 54, None),
        (58, 1, 70, None),
        (0, 0, 130, 2),
    ],
)
def test_a_tick_runs_for_one_period_even_if_it_comes_within_the_slack_of_a_boundary(last_at, done, at, due):
    minutes = once.Periods(60, 5, UTC, False)
    first = minutes.due(0, None)
    record = {"at": last_at, "number": first + done, "period_s": 60}
    assert minutes.due(at, record) == (None if due is None else first + due)
    for other_period_s in (30, 120):
        assert minutes.due(200, record | {"number": 10**9, "period_s": other_period_s}) == first + 3


@pytest.mark.parametrize(("period_s", "slack_s"), [(60, 15), (3600, 30)])
def test_the_default_slack_is_a_quarter_of_the_period_up_to_half_a_minute(stage, period_s, slack_s):
    assert once.periods(stage.engine.capabilities, "k", period_s, None, UTC, False) == once.Periods(
        period_s, slack_s, UTC, False
    )


def test_a_result_of_the_largest_size_is_stored_and_any_other_has_a_reason():
    def encode(result, serializer=None):
        return results.encode("key", result, digest=b"", serializer=serializer, most_bytes=3)

    assert encode(123) == (b"123", "")
    assert encode(1234) == (b"", "it has 4 bytes, and this engine keeps 3")
    assert encode(1, serializer=SimpleNamespace(dumps=fails(ValueError()))) == (b"", "ValueError()")


@pytest.mark.parametrize(
    ("zone", "day"),
    [
        ("Europe/Berlin", "2025-03-30"),
        ("Europe/Berlin", "2025-10-26"),
        ("America/Havana", "2025-03-09"),
        ("Asia/Kolkata", "2025-01-06"),
    ],
)
def test_periods_begin_with_the_local_hour_day_and_week_when_the_clocks_change(zone, day):
    midnight = datetime.fromisoformat(day).replace(tzinfo=ZoneInfo(zone))
    for hours in range(-3, 28):
        at = midnight.timestamp() + 3600 * hours + 60
        today = datetime.fromtimestamp(at, midnight.tzinfo).replace(hour=0, minute=0)
        monday = today - timedelta(today.weekday())
        for period_s, start in [(3600, at - 60), (86_400, today.timestamp()), (7 * 86_400, monday.timestamp())]:
            periods = once.Periods(period_s, 5, midnight.tzinfo, False)
            assert periods.start_of(periods.due(at, None), at) == start


def test_failed_work_may_begin_again_but_not_under_a_released_lease(stage):
    lease = stage.hold()
    assert key_run(stage, transaction=False).lock_timeout_s is None
    assert [stage.run(key_run(stage).begin(lease)) for _ in range(2)] == [True, True]
    stage.release(lease)
    assert stage.outcome(key_run(stage).begin(lease))[0] is LeaseLost


def test_the_first_caller_keeps_its_own_result_and_an_equal_request_gets_a_copy(stage):
    result = {7}
    first = begun(stage, key_run(stage, same_arguments=["amount"]))
    stage.run(first.finish(result))
    second = key_run(stage, amount=1.0, same_arguments=True)
    assert stage.run(second.is_done())
    assert second.result == first.result is result


def test_no_record_is_written_once_the_lease_has_ended_during_the_transaction(stage, transaction, caplog):
    run = begun(stage, key_run(stage))
    stage.run(run.finish(7))
    stage.time += TTL_S
    stage.run(run.commit())
    assert not records(stage)
    assert "may run again" in caplog.text
    caplog.clear()


@pytest.mark.parametrize(("error", "why"), [(ValueError("broken"), "cannot be read: broken"), (None, "")])
def test_the_first_caller_gets_its_result_even_if_duplicates_cannot_read_it(stage, caplog, error, why):
    run = begun(stage, key_run(stage, serializer=SimpleNamespace(dumps=str, loads=fails(error) if error else int)))
    stage.run(run.finish(7))
    assert run.result == 7
    assert [why in message for message in caplog.messages] == ([True] if error else [])


@pytest.mark.parametrize("value", [b'{"once": 2}', b"[]", b"text"])
def test_a_cell_with_other_contents_is_refused(stage, value):
    stage.answers["read"] = [says(CellSnapshot(value))]
    assert stage.outcome(period_run(stage).is_done())[0] is Misuse


def test_an_hourly_job_runs_in_the_hour_that_the_clocks_repeat():
    hours = once.Periods(3600, 5, ZoneInfo("Europe/Berlin"), False)
    first = datetime(2025, 10, 26, 2, tzinfo=hours.zone).timestamp()
    assert hours.due(first + 3600, None) == hours.due(first, None) + 1
