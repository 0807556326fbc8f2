"""When a leader's job begins, begins again and ends, and who learns of its errors."""

import asyncio
import logging
import sys
import weakref

import pytest

from holdfast import HoldfastError, Misuse, StaleToken, Unavailable, errors
from holdfast._runtime.threads import drive
from holdfast._util import forks
from holdfast.core import election
from holdfast.core.election import ElectionRules, LeadershipBase
from holdfast.core.leader_job import LeaderJob
from holdfast.model import Turnstile
from tests.support.recipes import evict
from tests.support.stage import TTL_S, since_start

ELECTION = Turnstile("election", "e", 1, announces=True)
RULES = ElectionRules(ELECTION, TTL_S, None)

JITTER = 0.75
"""The stage's fixed random number shortens each pause by this factor."""


class Broken(HoldfastError):
    """An error of the job itself."""


class Leadership(LeadershipBase):
    def __init__(self, session, claim_state, candidacy):
        self._term = candidacy
        super().__init__(session, claim_state)


class Job(LeaderJob):
    """Each of the ``runs`` is a duration and an outcome: an error, a function of the leadership, or a result.

    A run ignores a stop and a loss. Any further run returns at once.
    """

    def __init__(self, stage, *runs):
        super().__init__(stage.session, RULES, Leadership, self.work)
        self.stage = stage
        self.runs = list(runs)
        self.began = []

    async def work(self, leadership):
        self.began.append(since_start(self.stage.time))
        duration_s, outcome = self.runs.pop(0) if self.runs else (0, "done")
        await self.stage.sleep(duration_s)
        if isinstance(outcome, BaseException):
            raise outcome
        return await outcome(leadership) if callable(outcome) else outcome


@pytest.fixture(params=["threads", "tasks"])
def stage(request, new_stage):
    stage = new_stage()
    stage.blocks = request.param == "threads"
    return stage


def running(stage, *runs):
    job = Job(stage, *runs)
    job.start()
    return job


def take_failures(caplog):
    failures = [record.exc_info[1] for record in caplog.records if record.levelno == logging.ERROR]
    caplog.clear()
    return failures


def lose(stage):
    (claim_state,) = [state for state in stage.session.claim_states.values() if state.admitted]
    stage.registry.revoke(claim_state, "the test has taken it")


def pauses_s(stage, *runs):
    """Return the pause after each run of a background job, without its jitter."""
    job = running(stage, *runs)
    stage.until(200)
    ends = [began + duration_s for began, (duration_s, _) in zip(job.began, runs, strict=False)]
    return [(began - ended) / JITTER for ended, began in zip(ends, job.began[1:], strict=True)]


def test_a_job_is_not_called_with_a_lease_that_has_expired_since_the_election(stage, monkeypatch):
    campaign = election.campaign

    async def campaign_and_stand_still(*args):
        monkeypatch.undo()
        is_elected = await campaign(*args)
        stage.time += TTL_S
        return is_elected

    async def report(leadership):
        return leadership.is_leader

    monkeypatch.setattr(election, "campaign", campaign_and_stand_still)
    job = Job(stage, (0, report))
    assert stage.run(job.run()) is True
    assert job.began == [TTL_S + JITTER]


def test_only_a_blocking_run_calls_the_job_in_the_thread_of_its_caller(stage):
    """Ctrl-C has to reach a blocking job, and a loss must not cancel the task that waits for an async one."""

    async def report(leadership):
        return stage.thread_or_task()

    caller = stage.finish(stage.start(Job(stage, (0, report)).run()))
    assert (caller.result is caller.thread_or_task) == stage.blocks


# -- Pauses


def test_the_pause_after_a_failure_doubles_up_to_thirty_seconds(stage, caplog):
    assert pauses_s(stage, *[(1, Broken())] * 7) == [1, 2, 4, 8, 16, 30, 30]
    assert len(take_failures(caplog)) == 7


@pytest.mark.parametrize(("duration_s", "last_pauses_s"), [(29, [4, 8]), (30, [1, 2])])
def test_the_pauses_begin_anew_after_a_run_of_thirty_seconds(stage, caplog, duration_s, last_pauses_s):
    failure = (0, Broken())
    assert pauses_s(stage, failure, failure, (duration_s, Broken()), failure) == [1, 2, *last_pauses_s]
    assert len(take_failures(caplog)) == 4


def test_the_pauses_also_begin_anew_after_a_long_run_that_returns_at_a_loss(stage, caplog):
    async def return_at_loss(leadership):
        lose(stage)

    failure = (0, Broken())
    assert pauses_s(stage, failure, failure, (30, return_at_loss), failure) == [1, 2, 1, 1]
    assert len(take_failures(caplog)) == 3


def test_the_pause_after_an_outage_is_short_and_counts_as_no_failure(stage, caplog):
    failure = (0, Broken())
    outage = (0, Unavailable("no reply"))
    assert pauses_s(stage, failure, failure, outage, outage, failure) == [1, 2, 1, 1, 4]
    assert len(take_failures(caplog)) == 3


def test_run_pauses_before_each_new_campaign(stage):
    outage = (0, Unavailable("no reply"))
    job = Job(stage, outage, outage)
    assert stage.run(job.run()) == "done"
    assert job.began == [0, JITTER, 2 * JITTER]


# -- Stops


def test_a_job_that_is_stopped_at_once_sends_nothing(stage):
    job = running(stage)
    assert stage.outcome(job.stop()) == (None, 0)
    stage.until(10)
    assert not stage.calls
    stage.assert_tidy()


def test_a_stop_before_the_task_of_a_term_begins_prevents_its_campaign(new_stage):
    stage = new_stage()
    job = Job(stage)
    stage.cancel(stage.start(job.run()))
    assert stage.outcome(job.stop()) == (None, 0)
    stage.until(0.5)
    assert not stage.calls


def test_a_stop_ends_the_pause_between_two_runs(stage):
    job = running(stage, (0, Unavailable("no reply")))
    stage.until(0.25)
    assert stage.outcome(job.stop()) == (None, 0.25)
    stage.until(0.25)
    stage.assert_tidy()
    assert job.began == [0]


def test_a_stopped_standby_leaves_at_once_and_nothing_of_it_remains(stage, caplog):
    stage.rival(ELECTION)
    job = running(stage)
    stage.until(1)
    assert stage.outcome(job.stop()) == (None, 1)
    stage.until(1)
    assert [claim.id for claim in stage.queue(ELECTION)] == ["rival"]
    stage.assert_tidy()
    assert not caplog.records


def test_a_stop_waits_only_a_second_for_a_standby_whose_request_hangs(stage, caplog):
    stage.latency_s = 4
    job = running(stage)
    stage.until(1)
    assert stage.outcome(job.stop()) == (None, 2)
    assert not caplog.records
    stage.latency_s = 0
    stage.until(10)
    assert not job.began
    assert not stage.queue(ELECTION)


def test_a_standby_that_is_elected_while_another_thread_stops_it_never_calls_its_job(stage, monkeypatch):
    """The stop has found a standby, so it takes the lease away and does not wait for a job."""
    stage.rival(ELECTION)
    job = running(stage)
    stage.until(1)
    drop = stage.registry.drop

    def elect_and_drop(claim_state):
        monkeypatch.undo()
        stage.remove("rival", ELECTION)
        stage.until(1)
        drop(claim_state)

    monkeypatch.setattr(stage.registry, "drop", elect_and_drop)
    drive(job.stop())
    assert stage.sent("put"), "it was not elected"
    assert not job.began
    assert not stage.queue(ELECTION)


@pytest.mark.parametrize(("duration_s", "warnings"), [(5.5, 0), (6.5, 1), (60, 1)])
def test_a_stop_waits_for_the_job_and_warns_after_five_seconds(stage, caplog, duration_s, warnings):
    job = running(stage, (duration_s, "done"))
    stage.until(1)
    assert stage.outcome(job.stop()) == (None, duration_s)
    assert caplog.text.count("still waiting for the job") == warnings
    assert not stage.queue(ELECTION)


def test_a_stop_reports_no_loss_to_a_job_that_has_ended(stage):
    async def keep(leadership):
        return leadership

    job = Job(stage, (0, keep))
    leadership = stage.run(job.run())
    stage.run(job.stop())
    leadership.on_lost(lambda: pytest.fail("it has resigned"))


def test_a_job_can_end_its_own_block(stage):
    async def end_block(leadership):
        await job.stop()
        assert leadership.is_held
        assert not leadership.is_leader

    job = running(stage, (1, end_block))
    stage.until(1)
    assert not stage.queue(ELECTION)
    stage.assert_tidy()


def test_a_child_that_c_code_has_forked_does_not_wait_for_the_job_of_its_parent(stage, monkeypatch):
    job = running(stage, (60, "done"))
    stage.until(1)
    # Such a fork runs no hook. It only clears this flag.
    monkeypatch.setattr(forks, "_in_child", [lambda: stage.session.abandon("the process was forked")])
    monkeypatch.setattr(forks, "_not_forked", [0])
    assert stage.outcome(job.stop()) == (None, 1)


def test_a_closed_client_ends_its_background_job(stage):
    job = running(stage, (1, Unavailable("no reply")))
    stage.until(1.25)
    stage.run(stage.session.close())
    stage.until(10)
    assert job.began == [0]
    assert not stage.tasks


# -- Two jobs of one process


def give_way(stage):
    """Return a job that is elected while an earlier one runs without its lease, from 1 s to 9.9 s."""
    earlier = running(stage, (9.9, "done"))
    stage.until(0.5)
    later = running(stage)
    stage.start(earlier.stop())
    stage.until(1)
    lose(stage)
    stage.until(2)
    return later


def test_a_job_that_gives_way_stays_out_of_the_election_until_the_earlier_one_has_ended(stage):
    later = give_way(stage)
    stage.calls.clear()
    stage.until(20)
    assert later.began == stage.times("enter") == [10 + JITTER]


def test_a_job_that_gives_way_is_stopped_at_once(stage):
    later = give_way(stage)
    assert stage.outcome(later.stop()) == (None, 2)
    stage.until(20)
    assert not later.began


def test_clients_with_clocks_of_their_own_stand_for_two_processes_and_do_not_give_way(stage, new_stage):
    other = new_stage()
    other.engine.identity = stage.engine.identity
    running(stage, (60, "done"))
    stage.until(1)
    lose(stage)
    successor = running(other)
    other.until(1)
    assert successor.began == [0]


# -- Errors


@pytest.mark.parametrize("is_cycle", [False, True])
def test_a_job_starts_again_after_an_error_with_more_contexts_than_the_recursion_limit(stage, caplog, is_cycle):
    error = first = Broken()
    for _ in range(sys.getrecursionlimit()):
        context = error
        error = Broken()
        error.__context__ = context
    if is_cycle:
        first.__context__ = error
    job = running(stage, (0, error))
    stage.until(5)
    assert len(job.began) == 2
    assert take_failures(caplog) == [error]


@pytest.mark.parametrize("error", [Broken(), Misuse("the job's own"), SystemExit(1)], ids=repr)
def test_an_error_of_a_stopping_job_is_logged(stage, caplog, error):
    job = running(stage, (2, error))
    stage.until(1)
    stage.run(job.stop())
    assert take_failures(caplog) == [error]


def test_an_error_of_a_job_is_logged_if_the_caller_of_run_was_cancelled(new_stage, caplog):
    stage = new_stage()
    error = Broken()
    job = Job(stage, (2, error))
    caller = stage.start(job.run())
    stage.until(1)
    stage.cancel(caller)
    stage.run(job.stop())
    assert take_failures(caplog) == [error]


def test_an_error_that_only_has_the_name_of_a_cancellation_is_logged_at_a_stop(stage, caplog):
    class Cancelled(Exception):
        pass

    error = Cancelled()
    job = running(stage, (2, error))
    stage.until(1)
    stage.run(job.stop())
    assert take_failures(caplog) == [error]


@pytest.mark.parametrize(("error", "is_logged"), [(Broken(), True), (Misuse("closed"), False)], ids=repr)
def test_after_its_client_is_closed_only_the_own_errors_of_a_job_are_logged(stage, caplog, error, is_logged):
    running(stage, (2, error))
    stage.until(1)
    stage.run(stage.session.close())
    stage.until(3)
    assert take_failures(caplog) == ([error] if is_logged else [])


@pytest.mark.parametrize("end", ["stop", "close"])
def test_a_campaign_that_is_cancelled_as_the_program_ends_is_no_failure(stage, caplog, end):
    def cancel(execute):
        if end == "stop":
            stage.start(job.stop())
        else:
            stage.session.lifecycle.closing = True
        raise asyncio.CancelledError

    stage.answers["enter"] = [cancel]
    job = running(stage)
    stage.until(2)
    assert not stage.answers["enter"]
    assert not caplog.records


def test_a_job_that_returns_to_the_caller_of_run_is_not_repeated_after_a_refusal(stage):
    async def be_refused(leadership):
        evict(stage, ELECTION)
        errors.stale_token(leadership.token, "refused")
        return "refused"

    assert stage.run(Job(stage, (0, be_refused)).run()) == "refused"


def test_an_own_error_keeps_its_cause(stage):
    error = Broken()
    error.__cause__ = cause = KeyError()
    with pytest.raises(Broken) as raised:
        stage.run(Job(stage, (0, error)).run())
    assert raised.value.__cause__ is cause


def test_a_refusal_beside_an_own_error_is_reported_without_asking_the_engine(stage, caplog):
    error = ExceptionGroup("tasks", [StaleToken(), Broken()])
    running(stage, (0, error))
    stage.until(0.5)
    (failure,) = take_failures(caplog)
    assert failure.exceptions == error.exceptions
    assert not stage.sent("renew")


def test_a_job_that_meets_an_outage_resigns_without_asking_the_engine(stage):
    running(stage, (0, Unavailable("no reply")))
    stage.until(0.5)
    assert not stage.sent("renew")
    assert not stage.queue(ELECTION)


def test_a_loss_is_not_logged_as_an_outage(stage, caplog):
    job = running(stage, (2, StaleToken()))
    stage.until(1)
    lose(stage)
    stage.until(3)
    assert job.began == [0, 2 + JITTER]
    assert "will campaign again" not in caplog.text


def test_the_result_of_a_job_is_not_kept_after_run_has_returned(stage):
    async def work(leadership):
        return set()

    result = weakref.ref(stage.run(LeaderJob(stage.session, RULES, Leadership, work).run()))
    assert result() is None


def test_a_background_job_that_has_finished_in_an_outage_is_not_run_again(stage):
    job = running(stage, (1, "done"))
    stage.until(0.5)
    stage.down = True
    stage.until(2 * TTL_S)
    stage.down = False
    stage.until(5 * TTL_S)
    assert job.began == [0]
