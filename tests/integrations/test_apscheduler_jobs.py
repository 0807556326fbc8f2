"""Schedulers of APScheduler that share a job store run each job as one scheduler alone would."""

import json
import logging
import threading
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from apscheduler.events import EVENT_JOB_EXECUTED, EVENT_JOB_MISSED
from apscheduler.executors.debug import DebugExecutor
from apscheduler.jobstores.base import JobLookupError
from apscheduler.jobstores.sqlalchemy import SQLAlchemyJobStore
from apscheduler.schedulers.background import BackgroundScheduler
from apscheduler.triggers.combining import OrTrigger
from apscheduler.triggers.cron import CronTrigger
from apscheduler.triggers.interval import IntervalTrigger

import holdfast
from holdfast._util.clock import monotonic
from holdfast.integrations.apscheduler import LeaderOnly, candidate, last_runs
from holdfast.integrations.apscheduler.last_runs import KEPT, LastRuns
from holdfast.integrations.apscheduler.triggers import is_same_trigger
from holdfast.lab.servers import eventually
from holdfast.sync import Client, OpenCell

HOUR = timedelta(hours=1)


def work() -> None: ...


def now() -> datetime:
    return datetime.now(UTC)


class Scheduler(LeaderOnly, BackgroundScheduler):
    """Notes which jobs it ran and missed, with the times for which they were scheduled."""

    def __init__(self, hf: Client, **options: Any) -> None:
        super().__init__(hf, "jobs", timezone="UTC", **{"job_defaults": {"misfire_grace_time": None}, **options})
        self.ran: list[tuple[str, datetime]] = []
        self.missed: list[str] = []
        self.add_listener(lambda event: self.ran.append((event.job_id, event.scheduled_run_time)), EVENT_JOB_EXECUTED)
        self.add_listener(lambda event: self.missed.append(event.job_id), EVENT_JOB_MISSED)

    @property
    def leads(self) -> bool:
        return self._candidate is not None and self._candidate.leads

    def names(self) -> list[str]:
        return [name for name, _ in self.ran]


@pytest.fixture
def hf(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    monkeypatch.setattr(candidate, "LOOK_S", 0.05)
    monkeypatch.setattr(candidate, "RETRY_S", 0.05)
    with holdfast.connect(f"memory://{request.node.name}") as client:
        yield client


@pytest.fixture
def new(hf: Client, tmp_path: Path) -> Iterator[Callable[..., Scheduler]]:
    """Make a scheduler whose jobs stand in one database."""
    made: list[Scheduler] = []

    def make(**options: Any) -> Scheduler:
        scheduler = Scheduler(hf, jobstores={"default": SQLAlchemyJobStore(f"sqlite:///{tmp_path}/jobs")}, **options)
        made.append(scheduler)
        return scheduler

    yield make
    for scheduler in made:
        if scheduler.running:
            scheduler.shutdown()


def leading(scheduler: Scheduler) -> Scheduler:
    scheduler.start()
    eventually(lambda: scheduler.leads)
    return scheduler


def test_the_next_leader_leaves_a_new_date_and_a_postponed_job_alone(new: Callable[..., Scheduler]) -> None:
    first = leading(new())
    first.add_job(work, "date", id="reminder")
    first.add_job(work, "interval", seconds=0.05, id="sync")
    eventually(lambda: {"reminder", "sync"} <= set(first.names()))
    later = now() + HOUR
    first.add_job(work, "date", run_date=later, id="reminder")
    first.modify_job("sync", next_run_time=later)
    first.shutdown()
    second = leading(new())
    second.add_job(work, "date", id="other")
    eventually(lambda: second.names() == ["other"])
    assert {job.id: job.next_run_time for job in second.get_jobs()} == {"reminder": later, "sync": later}


def test_a_job_that_a_standby_adds_runs_though_the_leader_had_nothing_to_do(new: Callable[..., Scheduler]) -> None:
    leader, standby = leading(new()), new()
    standby.start()
    standby.add_job(work, "date", id="added")
    eventually(lambda: leader.names() == ["added"])
    assert not standby.leads


def test_what_fell_due_while_nobody_led_runs_late_and_what_was_due_before_is_missed(
    hf: Client, new: Callable[..., Scheduler], monkeypatch: pytest.MonkeyPatch
) -> None:
    """As with a scheduler alone that was started at the same time."""
    gone = hf.election("jobs").campaign()
    scheduler = new(job_defaults={"misfire_grace_time": 60})
    scheduler.start()
    minutes_ago = now() - timedelta(minutes=10)
    scheduler.add_job(work, "date", run_date=minutes_ago, id="meanwhile")
    scheduler.add_job(work, "date", run_date=now() - HOUR, id="before")
    monkeypatch.setattr(candidate, "monotonic", lambda: monotonic() + 1200)
    gone.resign()
    eventually(lambda: scheduler.ran and scheduler.missed)
    assert (scheduler.ran, scheduler.missed) == ([("meanwhile", minutes_ago)], ["before"])
    scheduler.add_job(work, "date", run_date=minutes_ago, id="added too late")
    eventually(lambda: scheduler.missed == ["before", "added too late"])


def test_a_standby_that_starts_does_not_postpone_the_jobs_that_it_adds_again(
    hf: Client, new: Callable[..., Scheduler]
) -> None:
    leader = leading(new())
    job = leader.add_job(work, "interval", hours=1, id="hourly")
    leader.add_job(work, "interval", hours=1, id="faster").pause()
    standby = new()
    standby.add_job(work, "interval", hours=1, id="hourly", replace_existing=True)
    standby.add_job(work, "interval", minutes=1, id="faster", replace_existing=True)
    standby.start()
    assert leader.get_job("hourly").next_run_time == job.next_run_time
    assert leader.get_job("faster").next_run_time < now() + HOUR
    for scheduler in (standby, leader):
        scheduler.shutdown()
    eventually(lambda: hf.election("jobs").leader() is None)
    alone = new()
    alone.add_job(work, "interval", hours=1, id="hourly", replace_existing=True)
    alone.start()
    assert alone.get_job("hourly").next_run_time > job.next_run_time


@pytest.mark.parametrize(
    ("make", "one", "other"),
    [
        (lambda zone: CronTrigger(hour=8, timezone=zone), "UTC", "Asia/Tokyo"),
        (lambda zone: OrTrigger([CronTrigger(hour=8, timezone=zone)]), "UTC", "Asia/Tokyo"),
        (lambda end: CronTrigger(hour=8, end_date=end), None, "2020-01-01"),
        (lambda start: IntervalTrigger(days=1, start_date=start), None, "2020-01-01 03:00:00"),
        (lambda start: IntervalTrigger(days=1, start_date=start), "2020-01-01 02:00:00", "2020-01-01 03:00:00"),
    ],
)
def test_a_trigger_with_another_zone_or_date_is_a_new_schedule(
    make: Callable[[Any], Any], one: Any, other: Any
) -> None:
    assert is_same_trigger(make(one), make(one))
    assert not is_same_trigger(make(other), make(one))


def with_due_jobs(new: Callable[..., Scheduler], *names: str, after_first: Callable[[Scheduler], object]) -> Scheduler:
    """Start a leader that finds several due jobs at once, and call ``after_first`` before it has stored the first."""
    leader = new(executors={"default": DebugExecutor()})  # which runs the jobs in the scheduler's thread
    for number, name in enumerate(names):
        leader.add_job(work, "date", run_date=now() - HOUR + timedelta(seconds=number), id=name)
    leader.add_listener(lambda event: event.job_id == names[0] and after_first(leader), EVENT_JOB_EXECUTED)
    leader.start()
    return leader


def test_due_jobs_that_another_process_changes_before_their_turn_stay_changed(new: Callable[..., Scheduler]) -> None:
    web, later = new(), now() + HOUR
    web.start(paused=True)

    def change(_: Scheduler) -> None:
        web.remove_job("removed")
        web.pause_job("paused")
        web.add_job(work, "date", run_date=later, id="replaced", replace_existing=True)

    leader = with_due_jobs(new, "first", "replaced", "paused", "removed", "last", after_first=change)
    eventually(lambda: "last" in leader.names() and leader.get_job("last") is None)
    assert leader.names() == ["first", "last"]
    assert {job.id: job.next_run_time for job in web.get_jobs()} == {"replaced": later, "paused": None}


def test_a_leader_that_loses_its_lease_among_due_jobs_starts_no_more(
    hf: Client, new: Callable[..., Scheduler], caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.CRITICAL, "holdfast")
    successors = []

    def replace(leader: Any) -> None:
        leader._candidate._leadership.resign()
        successors.append(hf.election("jobs").campaign())

    leader = with_due_jobs(new, "first", "second", after_first=replace)
    eventually(lambda: successors and leader.get_job("first") is None)
    assert (leader.names(), [job.id for job in leader.get_jobs()]) == (["first"], ["second"])


def test_a_job_that_began_just_before_the_shutdown_does_not_run_again(new: Callable[..., Scheduler]) -> None:
    stopping: list[threading.Thread] = []

    def stop(leader: Scheduler) -> None:
        thread = threading.Thread(target=leader.shutdown)
        thread.start()
        stopping.append(thread)
        eventually(lambda: not leader.running)

    first = with_due_jobs(new, "first", "second", after_first=stop)
    eventually(lambda: stopping)
    stopping[0].join()
    second = leading(new())
    eventually(lambda: "second" in second.names())
    assert (first.names(), second.names()) == (["first"], ["second"])


def test_a_shutdown_stores_the_runs_that_a_slow_engine_has_kept_back(
    hf: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(last_runs, "KEPT", 1)
    scheduler = leading(Scheduler(hf))
    thread, put, putting = scheduler._candidate._thread, OpenCell.put, threading.Event()  # type: ignore[union-attr]

    def slow_put(cell: OpenCell, value: bytes) -> None:
        putting.set()
        eventually(lambda: scheduler._candidate is None or scheduler._candidate._closing)
        put(cell, value)

    monkeypatch.setattr(OpenCell, "put", slow_put)
    scheduler.add_job(work, "interval", hours=1, next_run_time=now(), id="hourly")
    eventually(putting.is_set)
    scheduler.add_job(work, "date", id="once")
    eventually(lambda: "once" in scheduler.names())
    scheduler.shutdown()
    thread.join()
    assert set(json.loads(hf.cell("jobs/jobs").read().value or b"")) == {"hourly", "once"}


def test_a_paused_scheduler_lets_another_one_lead(new: Callable[..., Scheduler]) -> None:
    web, worker = new(), new()
    web.start(paused=True)
    leading(worker)
    worker.pause()
    web.resume()
    eventually(lambda: web.leads)
    assert not worker.leads


@pytest.mark.parametrize("error", [JobLookupError("job"), OSError("the database is gone")])
def test_a_job_store_that_fails_stops_no_scheduler_and_repeats_no_job(
    new: Callable[..., Scheduler], error: Exception, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.CRITICAL, "holdfast")
    scheduler = leading(new())
    store, failed = scheduler._jobstores["default"], []

    def fail(_: object) -> None:
        failed.append(error)
        if len(failed) > 2:
            monkeypatch.undo()
        raise error

    monkeypatch.setattr(store, "remove_job", fail)
    scheduler.add_job(work, "date", id="job")
    eventually(lambda: scheduler.get_jobs() == [])
    scheduler.add_job(work, "date", id="next")
    eventually(lambda: scheduler.names() == ["job", "next"])


def test_jobs_in_memory_continue_from_what_any_release_stored(hf: Client) -> None:
    """Also those that are added when the scheduler leads already."""
    half = timedelta(minutes=30)
    with hf.election("jobs").campaign() as older:
        last = {"hourly": (now() - half).timestamp(), "once": now().timestamp()}
        hf.cell("jobs/jobs").open(older).put(json.dumps(last).encode())
    scheduler = Scheduler(hf)
    scheduler.add_job(work, "interval", hours=1, id="hourly")
    leading(scheduler)
    scheduler.add_job(work, "date", id="once")
    scheduler.add_job(work, "date", id="other")
    eventually(lambda: scheduler.names() == ["other"])
    assert abs(scheduler.get_job("hourly").next_run_time - now() - half) < half / 2
    scheduler.shutdown()
    assert set(json.loads(hf.cell("jobs/jobs").read().value or b"")) == {"hourly", "once", "other"}


def test_the_last_runs_of_jobs_that_are_gone_are_forgotten_in_time() -> None:
    runs = LastRuns()
    runs.load(json.dumps({f"old:{number}": number for number in range(20_000)}).encode())
    runs.note("yearly", 1)
    runs.note(Scheduler(holdfast.connect("memory://")).add_job(work).id, 50_000)  # a random id
    kept = json.loads(runs.dump({"yearly"}, 1 << 20))
    assert kept == {"yearly": 1, **{f"old:{number}": number for number in range(20_000 - KEPT, 20_000)}}
    assert runs.take("old:0") is None
    assert runs.take("old:19999") == 19_999


def test_the_last_runs_of_very_many_jobs_are_stored_as_far_as_the_engine_has_room() -> None:
    runs = LastRuns()
    for number in range(5000):
        runs.note(f"job:{number}", number)
    record = runs.dump({f"job:{number}" for number in range(5000)}, 50_000)
    assert 40_000 < len(record) <= 50_000
    assert list(json.loads(record))[-1] == "job:4999"
