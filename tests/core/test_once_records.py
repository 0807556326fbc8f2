"""What a key's record holds after a disturbed write, and what the caller and the hooks learn of that."""

import signal
from dataclasses import dataclass
from functools import partial
from types import SimpleNamespace

import pytest

from holdfast import HoldfastError, KeyReused, Misuse, OutcomeUnknown, Unavailable
from holdfast.core import once
from holdfast.core.locks.options import MAX_PAYLOAD
from holdfast.core.once.duplicates import AT_LOCK
from holdfast.model import MARK, Turnstile
from tests.support.scripted import unavailable
from tests.support.stage import fails

RECORD = Turnstile(MARK, "done:k", 1)


def key_run(stage, *arguments, keep_s=600, **rules):
    function = partial(lambda amount=0, note="": None, *arguments)
    return once.KeyRun(stage.session, "k", None, function, once.KeyRules(keep_s, False)._replace(**rules))


def begun(stage, run):
    assert stage.run(run.begin(stage.hold()))
    return run


def test_a_record_that_expires_in_an_outage_during_its_write_is_written_again(stage):
    run = begun(stage, key_run(stage, keep_s=2))
    stage.answers["renew"] = [unavailable] * 999
    finishing = stage.start(run.finish(7))
    stage.until(5.05)  # the client's patience with the first attempt is over
    stage.answers.clear()
    assert stage.finish(finishing).error is None
    assert [claim.payload for claim in stage.queue(RECORD)] == [b"7"]


def test_a_record_that_vanishes_during_its_write_is_not_reported_as_written(stage):
    def renew_after_the_loss(do):
        (record,) = stage.queue(RECORD)
        stage.remove(record.id, RECORD)
        return do()

    run = begun(stage, key_run(stage))
    stage.answers["renew"] = [renew_after_the_loss]
    assert stage.outcome(run.finish(7))[0] is OutcomeUnknown
    assert not run.is_recorded


def test_a_large_result_is_not_tried_again_once_the_lease_has_ended(stage, caplog):
    def lose_the_lease(_):
        stage.registry.lose(lease, "the host was paused")
        raise HoldfastError("refused")

    lease = stage.hold()
    run = key_run(stage)
    stage.run(run.begin(lease))
    stage.answers["enter"] = [lose_the_lease]
    with pytest.raises(OutcomeUnknown, match="refused"):
        stage.run(run.finish("x" * MAX_PAYLOAD))
    assert "without its large result" not in caplog.text


def test_the_warning_says_why_a_result_could_not_be_stored(stage, caplog):
    serializer = SimpleNamespace(dumps=fails(ValueError("it has a socket")), loads=int)
    stage.run(begun(stage, key_run(stage, serializer=serializer)).finish(7))
    assert "duplicates will get no result (it has a socket)" in caplog.text


def test_the_warning_says_why_a_result_cannot_be_read_back(stage, caplog):
    serializer = SimpleNamespace(dumps=str, loads=fails(ValueError("no such class")))
    stage.run(begun(stage, key_run(stage, serializer=serializer)).finish(7))
    assert "no result ('k' has run, but its result cannot be read: no such class)" in caplog.text


def test_a_time_limit_that_strikes_while_the_result_is_read_back_reaches_the_caller(stage):
    class TimeLimit(HoldfastError):
        """An ordinary exception, as those of task queues are."""

    def on_signal(*_):
        raise TimeLimit

    serializer = SimpleNamespace(dumps=str, loads=lambda _: signal.raise_signal(signal.SIGTERM))
    run = begun(stage, key_run(stage, serializer=serializer))
    before = signal.signal(signal.SIGTERM, on_signal)
    try:
        assert stage.outcome(run.finish(7))[0] is TimeLimit
    finally:
        signal.signal(signal.SIGTERM, before)
    assert run.is_recorded


def test_hooks_hear_of_an_outage_while_the_record_is_read(stage):
    events = []
    stage.session.hooks = (events.append,)
    stage.down = True
    run = key_run(stage)
    assert stage.outcome(run.reporting_outage(run.is_done))[0] is Unavailable
    assert [(event.kind, event.turnstile.name, event.is_outage) for event in events] == [("gave_up", "k", True)]


def test_only_the_named_arguments_are_compared(stage):
    stage.run(begun(stage, key_run(stage, 1, "first", same_arguments=["amount"])).finish(7))
    assert stage.run(key_run(stage, 1, "second", same_arguments=["amount"]).is_done())
    assert stage.outcome(key_run(stage, 2, "first", same_arguments=["amount"]).is_done())[0] is KeyReused


@dataclass
class Order:
    amount: int


def test_a_delayed_record_of_other_arguments_does_not_pass_for_the_result_of_this_call(stage):
    lease = stage.hold()
    earlier = key_run(stage, Order(1), same_arguments=True)
    later = key_run(stage, Order(2), same_arguments=True)
    stage.run(earlier.begin(lease))
    stage.run(later.begin(lease))
    stage.run(earlier.finish(1))
    assert stage.outcome(later.finish(2))[0] is KeyReused


@pytest.mark.parametrize(("error", "woken"), [(None, 3), (Unavailable("down"), 3), (ValueError("the work failed"), 1)])
def test_a_record_or_an_outage_wakes_all_duplicates_and_failed_work_only_one_more(stage, error, woken):
    runs = [key_run(stage) for _ in range(AT_LOCK + 3)]
    waits = [stage.start(run.waits_inside()) for run in runs]
    runs[0].__exit__(type(error), error, None)
    stage.until(1)
    assert sum(wait.done() for wait in waits[AT_LOCK:]) == woken


def test_a_duplicate_that_is_woken_after_its_client_was_closed_does_not_start_over(stage):
    runs = [key_run(stage) for _ in range(AT_LOCK + 1)]
    waits = [stage.start(run.waits_inside()) for run in runs]
    stage.run(stage.session.close())
    runs[0].__exit__(None, None, None)
    assert stage.finish(waits[-1]).outcome == (Misuse, 0)
