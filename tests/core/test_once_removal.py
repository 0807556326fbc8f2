"""A key's record is removed if an outer transaction undoes its commit. A record that stayed would lose the work."""

import pytest

from holdfast import HoldfastError
from holdfast.core import once
from holdfast.core.once.removal import RunRecords
from tests.support.scripted import unavailable
from tests.support.stage import TTL_S, fails, named

REFUSED = fails(HoldfastError("refused"))


def key_run(stage, key):
    return once.KeyRun(stage.session, key, None, int, once.KeyRules(600, False))


def recorded(stage, key, ttl_s=TTL_S):
    """Run a key, and return its records."""
    run = key_run(stage, key)
    lease = stage.hold(named(key), ttl_s=ttl_s)
    stage.run(run.begin(lease))
    stage.run(run.finish(7))
    stage.release(lease)
    stage.calls.clear()
    return run.records


def roll_back(stage, *records):
    stage.run(RunRecords.remove(list(records)))


def is_done(stage, key):
    return stage.run(key_run(stage, key).is_done())


def logged(caplog):
    messages = caplog.messages
    caplog.clear()
    return messages


def test_a_rollback_removes_each_record_from_the_engine_that_has_it(new_stage):
    first = new_stage()
    second = new_stage()
    roll_back(first, recorded(first, "a"), recorded(second, "b"))
    assert not is_done(first, "a")
    assert not is_done(second, "b")
    assert len(first.sent("leave")) == len(second.sent("leave")) == 1


def test_a_retry_runs_although_the_removal_of_its_record_is_still_pending(stage):
    records = [recorded(stage, "a"), recorded(stage, "b")]
    stage.answers["leave"] = [unavailable]
    roll_back(stage, *records)
    assert not is_done(stage, "b")
    assert len(stage.sent("leave")) == 2, "the retry waits only for its own record"


@pytest.mark.parametrize("latency_s", [0, 2])
def test_a_record_is_removed_silently_once_the_engine_answers_even_if_slowly(stage, caplog, latency_s):
    records = [recorded(stage, "a"), recorded(stage, "b")]
    stage.down = True
    roll_back(stage, *records)
    stage.until(1)
    stage.down = False
    stage.latency_s = latency_s
    stage.until(6)
    assert not stage.running("cleanup")
    assert not is_done(stage, "a")
    assert not is_done(stage, "b")
    assert not caplog.messages


def test_the_removal_outlasts_an_outage_that_is_shorter_than_the_longest_ttl(stage):
    records = [recorded(stage, "a", ttl_s=2), recorded(stage, "b", ttl_s=20)]
    stage.down = True
    roll_back(stage, *records)
    stage.until(19)
    stage.down = False
    stage.until(21)
    assert not is_done(stage, "a")
    assert not is_done(stage, "b")


def test_after_a_longer_outage_the_log_names_the_keys_and_the_client_leaves_them_alone(stage, caplog):
    records = recorded(stage, "a")
    stage.down = True
    roll_back(stage, records)
    stage.until(TTL_S + 1)
    (message,) = logged(caplog)
    assert "the engine did not answer" in message
    assert message.endswith("['a']")
    stage.down = False
    assert is_done(stage, "a")


@pytest.mark.parametrize("answers", [[REFUSED], [unavailable, REFUSED]], ids=["at once", "in the background"])
def test_a_refused_removal_is_logged_and_does_not_fail_the_rollback(stage, caplog, answers):
    records = recorded(stage, "a")
    stage.answers["leave"] = list(answers)
    roll_back(stage, records)
    stage.until(1)
    (message,) = logged(caplog)
    assert "(refused)" in message


@pytest.mark.parametrize(("scope", "is_removed"), [("process", True), ("host", False)])
def test_a_closed_client_removes_records_only_if_that_needs_no_connection(new_stage, caplog, scope, is_removed):
    stage = new_stage(scope=scope)
    records = recorded(stage, "a")
    stage.run(stage.session.close())
    stage.calls.clear()
    roll_back(stage, records)
    assert stage.ops() == (["leave"] if is_removed else [])
    assert ["was closed" in message for message in logged(caplog)] == ([] if is_removed else [True])


def test_closing_the_client_ends_a_pending_removal_and_logs_its_keys(stage, caplog):
    records = recorded(stage, "a")
    stage.answers["leave"] = [unavailable]
    roll_back(stage, records)
    stage.run(stage.session.close())
    stage.until(1)
    (message,) = logged(caplog)
    assert "was closed" in message


@pytest.mark.parametrize(("patience_s", "waits_s"), [(5, 0.5), (0.5, 0.25)])
def test_an_engine_that_hangs_holds_a_rollback_up_only_briefly(stage, patience_s, waits_s):
    records = recorded(stage, "a")
    stage.session.patience_s = patience_s
    stage.latency_s = 60
    assert stage.outcome(RunRecords.remove([records])) == (None, waits_s)
