"""The options of Celery's guide to periodic tasks, in pairs: changing leaders send what one plain scheduler sends."""

import copy
import itertools
import json
import time
import uuid
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from celery import Celery, signature
from celery.beat import BeatLazyFunc, Scheduler
from celery.schedules import crontab, schedule

import holdfast
from holdfast.integrations.celery import locked, queued_once
from holdfast.integrations.celery_beat import LeaderScheduler

START = datetime(2027, 3, 26, 22, 10, tzinfo=UTC)
"""London's clocks go forward 27 hours later."""

STEP = timedelta(hours=5)
STEPS = 11

SCHEDULES = ("seconds", "timedelta", "crontab", "crontab in its own time zone", "custom class")

ENTRIES: dict[str, dict[str, Any]] = {
    "relative": {"relative": True},
    "args": {"args": ("ann",)},
    "lazy args": {"args": [BeatLazyFunc(str.lower, "BOB")]},
    "kwargs": {"kwargs": {"full": True}},
}

OPTIONS: dict[str, dict[str, Any]] = {
    "expires": {"expires": 3600},
    "countdown": {"countdown": 30},
    "queue": {"queue": "reports", "priority": 3},
    "headers": {"headers": {"tenant": "shop"}},
    "link": {"link": signature("shop.notify")},
}

SETTINGS: dict[str, dict[str, Any]] = {
    "timezone": {"timezone": "Europe/London"},
    "starting deadline": {"beat_cron_starting_deadline": 3 * 3600},
    "sync every task": {"beat_sync_every": 1},
}

CHOICES = (*SCHEDULES, *ENTRIES, *OPTIONS, *SETTINGS, "add_periodic_task", "queued_once", "locked")

PAIRS = [pair for pair in itertools.combinations(CHOICES, 2) if not set(pair) <= set(SCHEDULES)]


class Weekends(schedule):
    def is_due(self, last_run_at: datetime) -> Any:
        return super().is_due(last_run_at) if self.now().weekday() >= 5 else (False, 60)


class Shop(Celery):
    """An application with one periodic task, and a clock that the test sets."""

    def __init__(self, hf: holdfast.sync.Client, url: str, choices: tuple[str, ...]) -> None:
        super().__init__("shop", broker="memory://", set_as_current=False)
        self.time = START
        self.runs: list[tuple[str, bool]] = []
        self.conf.update(holdfast_url=url, result_expires=None, **merged(SETTINGS, choices))

        def report(customer: str = "all", full: bool = False) -> None:
            self.runs.append((customer, full))

        function = locked(hf, "report:{customer}", on_busy="skip")(report) if "locked" in choices else report
        base = queued_once(hf, "report:{customer}", same_arguments=False) if "queued_once" in choices else self.Task
        self.report = self.task(function, name="shop.report", base=base, shared=False)

        entry = merged(ENTRIES, choices)
        options = merged(OPTIONS, choices)
        when = self.schedule_for(choices)
        if "add_periodic_task" in choices:
            call = self.report.signature(entry.get("args"), entry.get("kwargs"))
            self.add_periodic_task(when, call, name="report", **options)
        else:
            self.conf.beat_schedule = {"report": {"task": "shop.report", "schedule": when, "options": options, **entry}}

    def now(self) -> datetime:
        return self.time.astimezone(self.timezone)

    def utcnow(self) -> datetime:
        return self.time.replace(tzinfo=None)

    def schedule_for(self, choices: tuple[str, ...]) -> Any:
        if "seconds" in choices:
            return 7 * 3600.0
        if "crontab" in choices:
            return crontab(minute=30, hour="1,12")
        if "crontab in its own time zone" in choices:
            return crontab(minute=30, hour=11, nowfun=lambda: self.time.astimezone(ZoneInfo("Asia/Tokyo")))
        if "naive crontab" in choices:
            return crontab(minute=30, hour="1,12", nowfun=self.utcnow, app=self)
        if "naive interval" in choices:
            return schedule(timedelta(hours=7), nowfun=self.utcnow, app=self)
        if "custom class" in choices:
            return Weekends(timedelta(hours=7))
        return timedelta(days=1)

    def work(self) -> Iterator[tuple[str, Any]]:
        """Run the waiting tasks. Yield the id of each, and what else its message says."""
        with self.connection() as connection:
            for queue in ("celery", "reports"):
                while message := connection.default_channel.basic_get(queue, no_ack=True):
                    args, kwargs, workflow = message.decode()
                    headers = message.headers
                    self.report.apply(args, kwargs, task_id=headers["id"], headers=headers, throw=True)
                    options = [headers.get(name) for name in ("eta", "expires", "tenant")]
                    yield headers["id"], (self.time, queue, message.properties["priority"], options, workflow)


def merged(table: dict[str, dict[str, Any]], choices: tuple[str, ...]) -> dict[str, Any]:
    return copy.deepcopy({key: value for choice in choices for key, value in table.get(choice, {}).items()})


def sent_by(app: Shop, beats: Iterator[Any]) -> list[tuple[str, Any]]:
    """Give each step of the clock to the next of the schedulers, and return the messages."""
    sent = []
    for beat in itertools.islice(beats, STEPS):
        beat.tick()
        beat.tick()  # a run that is sent twice would show here
        beat.close()
        sent += app.work()
        app.time += STEP
    return sent


def leaders(app: Shop) -> Iterator[LeaderScheduler]:
    """Yield in turn the first leader, a standby that is as old, and a beat that has just started."""
    first = LeaderScheduler(app)
    standby = LeaderScheduler(app)
    while True:
        yield first
        yield standby
        yield LeaderScheduler(app)


@pytest.mark.parametrize("choices", PAIRS, ids=" + ".join)
def test_changing_leaders_send_and_run_what_one_plain_scheduler_does(choices: tuple[str, ...]) -> None:
    url = f"memory://{uuid.uuid4().hex}"
    plain_choices = tuple(choice for choice in choices if choice not in ("queued_once", "locked"))
    with holdfast.connect(url) as hf, Shop(hf, url, plain_choices) as plain, Shop(hf, url, choices) as app:
        expected = sent_by(plain, itertools.repeat(Scheduler(plain)))
        sent = sent_by(app, leaders(app))
    assert expected
    assert [message for _, message in sent] == [message for _, message in expected]
    assert app.runs == plain.runs
    assert len({task_id for task_id, _ in sent}) == len(sent)


def test_a_leader_continues_a_schedule_in_the_time_zone_of_its_nowfun() -> None:
    """Celery 5.5 reads a crontab's hours in the time zone of its last run. Only there do the pairs show a wrong one."""
    url = f"memory://{uuid.uuid4().hex}"
    with holdfast.connect(url) as hf, Shop(hf, url, ("crontab in its own time zone",)) as app:
        for beat in itertools.islice(leaders(app), 2):
            beat.tick()
            beat.close()
        assert beat.schedule["report"].last_run_at.tzinfo == ZoneInfo("Asia/Tokyo")


EAST, WEST = "JST-9", "EST+5"


@pytest.fixture
def set_local_zone() -> Iterator[Callable[[str], None]]:
    """A function that sets the machine's time zone."""
    if not hasattr(time, "tzset"):
        pytest.skip("Windows cannot change the time zone of a process")
    with pytest.MonkeyPatch.context() as patch:

        def set_zone(zone: str) -> None:
            patch.setenv("TZ", zone)
            time.tzset()

        yield set_zone
    time.tzset()


@pytest.mark.parametrize("zones", [(EAST,), (WEST,), (EAST, WEST)], ids=" and ".join)
@pytest.mark.parametrize("choices", list(itertools.product(("naive crontab", "naive interval"), ("", "timezone"))))
def test_changing_leaders_keep_to_a_naive_nowfun_in_any_local_time_zone(
    set_local_zone: Callable[[str], None], zones: tuple[str, ...], choices: tuple[str, ...]
) -> None:
    def in_turning_zones(beats: Iterator[LeaderScheduler]) -> Iterator[LeaderScheduler]:
        for zone in itertools.cycle(zones):
            set_local_zone(zone)
            yield next(beats)

    url = f"memory://{uuid.uuid4().hex}"
    with holdfast.connect(url) as hf, Shop(hf, url, choices) as plain, Shop(hf, url, choices) as app:
        expected = sent_by(plain, itertools.repeat(Scheduler(plain)))
        sent = sent_by(app, in_turning_zones(leaders(app)))
    assert expected
    assert [message for _, message in sent] == [message for _, message in expected]


@pytest.mark.parametrize(
    ("zone", "stored"),
    [(EAST, "2027-03-26T11:00:00+00:00"), (WEST, "2027-03-27T01:00:00+00:00"), ("UTC0", "2027-03-26T20:00:00+00:00")],
)
def test_a_leader_continues_from_a_naive_time_that_0_6_1_has_stored_as_local_time(
    set_local_zone: Callable[[str], None], zone: str, stored: str
) -> None:
    set_local_zone(zone)
    url = f"memory://{uuid.uuid4().hex}"
    with holdfast.connect(url) as hf, Shop(hf, url, ("naive interval",)) as app:
        with hf.election("celery-beat:shop").campaign() as leadership:
            hf.cell("celery-beat:shop/schedule").open(leadership).put(json.dumps({"report": [4, stored]}).encode())
        beat = LeaderScheduler(app)
        beat.tick()
        beat.close()
        entry = beat.schedule["report"]
        assert (entry.total_run_count, entry.last_run_at.isoformat()) == (4, "2027-03-26T20:00:00")
