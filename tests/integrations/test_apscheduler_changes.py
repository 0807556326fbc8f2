"""The leader does not undo what another process changes in a shared job store, whenever that happens."""

import logging
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any, ClassVar

import pytest
import redis
from apscheduler.events import EVENT_JOB_REMOVED, EVENT_JOB_SUBMITTED
from apscheduler.jobstores.mongodb import MongoDBJobStore
from apscheduler.jobstores.redis import RedisJobStore
from apscheduler.jobstores.sqlalchemy import SQLAlchemyJobStore
from apscheduler.schedulers.background import BackgroundScheduler
from apscheduler.triggers.base import BaseTrigger

import holdfast
from holdfast.integrations.apscheduler import LeaderOnly
from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis import RedisServer
from tests.support import ROOT

pytestmark = pytest.mark.live

HOUR = timedelta(hours=1)
DUE = datetime.now(UTC) - timedelta(minutes=1)
LATER = DUE + 5 * HOUR

BEFORE_THE_READ = 2
BEFORE_THE_WRITE = 3
"""Which call of a trigger that is. The first two are APScheduler's, before and after it starts the job."""

type NewStore = Callable[[], Any]


def work(*_: object) -> None: ...


class Trigger(BaseTrigger):
    """Fires hourly, or only once. One of its calls lets another process change the job."""

    steps: ClassVar[list[Callable[[], object]]] = []

    def __init__(self, repeats: bool) -> None:
        self.repeats = repeats

    def get_next_fire_time(self, previous: datetime | None, now: datetime) -> datetime | None:
        if previous is None:
            return DUE
        if self.steps:
            self.steps.pop(0)()
        return previous + HOUR if self.repeats else None


class Scheduler(LeaderOnly, BackgroundScheduler):
    def __init__(self, hf: holdfast.Client, store: Any) -> None:
        defaults = {"misfire_grace_time": None}
        super().__init__(hf, "jobs", timezone="UTC", jobstores={"default": store}, job_defaults=defaults)
        self.started: list[str] = []
        self.removed: list[str] = []
        self.add_listener(lambda event: self.started.append(event.job_id), EVENT_JOB_SUBMITTED)
        self.add_listener(lambda event: self.removed.append(event.job_id), EVENT_JOB_REMOVED)


class OwnStore(SQLAlchemyJobStore):
    def update_job(self, job: Any) -> None:
        job.name = "saved by the subclass"
        super().update_job(job)


def redis_store(url: str) -> Any:
    return RedisJobStore(**redis.connection.parse_url(url))


@pytest.fixture(params=["redis", "postgres", "mysql", "sqlite", "mongodb"])
def new_store(request: pytest.FixtureRequest, tmp_path: Path) -> NewStore:
    url = f"sqlite:///{tmp_path}/jobs" if request.param == "sqlite" else request.getfixturevalue(f"{request.param}_url")
    if request.param == "redis":
        return lambda: redis_store(url)
    if request.param == "mongodb":
        return lambda: MongoDBJobStore(collection=tmp_path.name, host=url.partition("?")[0], directConnection=True)
    with_driver = (
        url.partition("?")[0].replace("postgresql:", "postgresql+psycopg:").replace("mysql:", "mysql+pymysql:")
    )
    return lambda: SQLAlchemyJobStore(with_driver, tablename=tmp_path.name)


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Callable[..., Scheduler]]:
    started: list[Scheduler] = []

    def start(store: Any, paused: bool = False) -> Scheduler:
        scheduler = Scheduler(hf, store)
        scheduler.start(paused)
        started.append(scheduler)
        return scheduler

    with holdfast.connect(f"memory://{tmp_path.name}") as hf:
        yield start
        for scheduler in started:
            if scheduler.running:
                scheduler.shutdown()


CHANGES: dict[str, Callable[[Any], object]] = {
    "nothing": lambda web: None,
    "pause": lambda web: web.pause_job("job"),
    "postpone": lambda web: web.modify_job("job", next_run_time=LATER),
    "arguments": lambda web: web.modify_job("job", args=("new",)),
    "trigger": lambda web: web.modify_job("job", trigger=Trigger(repeats=True)),
    "replace": lambda web: web.add_job(work, "date", ["new"], run_date=LATER, id="job", replace_existing=True),
    "remove": lambda web: web.remove_job("job"),
}


def start_and_join(thread: threading.Thread, timeout_s: float) -> None:
    thread.start()
    thread.join(timeout_s)


def check_changes(
    start: Callable[..., Scheduler], new_store: NewStore, call: int, repeats: bool, join_s: float = 50
) -> None:
    """Make each change in that ``call`` of the trigger, and check the job's next run time and arguments afterwards.

    The leader goes on after ``join_s``, even if the change is still waiting for it.
    """
    expected = {
        "nothing": (DUE + HOUR, ()) if repeats else None,
        "pause": (None, ()),
        "postpone": (LATER, ()),
        "arguments": (DUE + HOUR, ("new",)) if repeats else None,
        "trigger": (DUE + HOUR, ()),
        "replace": (LATER, ("new",)),
        "remove": None,
    }
    web = start(new_store(), paused=True)
    found = {}
    for name, change in CHANGES.items():
        changer = threading.Thread(target=change, args=[web])
        Trigger.steps = [*[work] * (call - 1), partial(start_and_join, changer, join_s)]
        web.add_job(work, Trigger(repeats), id="job")
        leader = start(new_store())
        eventually(lambda leader=leader: leader.started)  # type: ignore[misc]
        leader.shutdown()
        changer.join()
        job = web.get_job("job")
        found[name] = job and (job.next_run_time, job.args)
        assert not Trigger.steps
        assert leader.started == ["job"]
        assert leader.removed == (["job"] if job is None and name != "remove" else [])
        web.remove_all_jobs()
    assert found == {name: expected[name] for name in CHANGES}, found


@pytest.mark.parametrize("repeats", [True, False])
def test_a_change_just_before_the_leaders_write_stays(
    start: Callable[..., Scheduler], new_store: NewStore, repeats: bool
) -> None:
    check_changes(start, new_store, BEFORE_THE_WRITE, repeats)


@pytest.mark.parametrize("repeats", [True, False])
def test_a_redis_that_forbids_scripts_keeps_a_change_during_the_start(
    start: Callable[..., Scheduler], tmp_path: Path, repeats: bool
) -> None:
    with RedisServer(tmp_path) as server, redis.Redis.from_url(server.url) as admin:
        admin.execute_command("ACL", "SETUSER", "default", "-@scripting")
        check_changes(start, lambda: redis_store(server.url), BEFORE_THE_READ, repeats)


def test_a_subclass_of_a_job_store_still_makes_its_own_writes(start: Callable[..., Scheduler], tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/jobs"
    check_changes(start, lambda: OwnStore(url), BEFORE_THE_READ, repeats=True)
    leader = start(OwnStore(url))
    leader.add_job(work, Trigger(repeats=True), id="job")
    eventually(lambda: leader.get_job("job").name == "saved by the subclass")


def test_a_job_that_is_removed_and_added_again_while_the_leader_reads_redis_stays(
    start: Callable[..., Scheduler], redis_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    web = start(redis_store(redis_url), paused=True)
    web.add_job(work, "date", run_date=DUE, id="job")
    store = redis_store(redis_url)
    send = store.redis.execute_command
    has_added = threading.Event()

    def send_and_change(command: str, *args: object, **options: object) -> object:
        reply = send(command, *args, **options)
        if command == "ZRANGEBYSCORE" and reply and not web.removed:
            web.remove_job("job")
        elif web.removed and not has_added.is_set():
            web.add_job(work, "date", run_date=LATER, id="job")
            has_added.set()
        return reply

    monkeypatch.setattr(store.redis, "execute_command", send_and_change)
    leader = start(store)
    eventually(has_added.is_set)
    leader.shutdown()
    assert [job.next_run_time for job in web.get_jobs()] == [LATER]


@pytest.mark.parametrize(
    "damage", [("HSET", "apscheduler.jobs", "broken", "?"), ("HDEL", "apscheduler.jobs", "broken")]
)
def test_a_broken_job_in_redis_is_removed_and_the_others_run(
    start: Callable[..., Scheduler], redis_url: str, damage: tuple[str, ...], caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.CRITICAL, "apscheduler")
    store = redis_store(redis_url)
    web = start(store, paused=True)
    for name in ("broken", "sound"):
        web.add_job(work, "date", run_date=DUE, id=name)
    store.redis.execute_command(*damage)
    leader = start(redis_store(redis_url))
    eventually(lambda: leader.started == ["sound"] and store.get_next_run_time() is None)


WITH_DJANGO = """
import sys

import django
import psycopg
from django.conf import settings
from django.core.management import call_command

with psycopg.connect(sys.argv[1]) as connection:
    connection.execute("CREATE SCHEMA django_jobs")
address = psycopg.conninfo.conninfo_to_dict(sys.argv[1], options="-c search_path=django_jobs")
database = {"ENGINE": "django.db.backends.postgresql", "NAME": address.pop("dbname"), "OPTIONS": address}
settings.configure(DATABASES={"default": database}, INSTALLED_APPS=["django_apscheduler"], USE_TZ=True)
django.setup()
call_command("migrate", verbosity=0)

from django_apscheduler.jobstores import DjangoJobStore

import holdfast
from tests.integrations.test_apscheduler_changes import (
    BEFORE_THE_READ, BEFORE_THE_WRITE, CHANGES, Scheduler, check_changes
)


def start(store, paused=False):
    scheduler = Scheduler(holdfast.connect("memory://django"), store)
    scheduler.start(paused)
    return scheduler


check_changes(start, DjangoJobStore, BEFORE_THE_READ, repeats=False)
# These two would wait for the leader's lock on the row, and then write back the run time that they had read before.
del CHANGES["arguments"], CHANGES["trigger"]
check_changes(start, DjangoJobStore, BEFORE_THE_WRITE, repeats=True, join_s=0.5)
"""


@pytest.mark.slow
def test_a_change_in_the_job_store_for_django_stays(postgres_url: str) -> None:
    subprocess.run([sys.executable, "-c", WITH_DJANGO, postgres_url], cwd=ROOT, timeout=100, check=True)
