"""Two processes with APScheduler: only the leader runs jobs, even if leaders are paused or stopped."""

import asyncio
import logging
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from apscheduler.schedulers.asyncio import AsyncIOScheduler
from apscheduler.schedulers.background import BackgroundScheduler

import holdfast
from holdfast._runtime.threads import drive
from holdfast.core.recovery import end_delay
from holdfast.integrations.apscheduler import LeaderOnly
from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis import RedisServer

pytestmark = [pytest.mark.live]

PROGRAM = """
import os, sys, time
from datetime import UTC, datetime
from apscheduler.schedulers.background import BackgroundScheduler
import holdfast
from holdfast.integrations.apscheduler import LeaderOnly


class Scheduler(LeaderOnly, BackgroundScheduler): ...


def note(what):
    with open("log", "a") as log:
        log.write(f"{what} {os.getpid()}\\n")


scheduler = Scheduler(holdfast.connect(os.environ["ENGINE"]), "jobs", ttl_s=8.0, timezone="UTC")
scheduler.add_job(note, "interval", ["often"], seconds=0.2, id="often")
scheduler.add_job(note, "date", ["once"], id="once", run_date=datetime.now(UTC), misfire_grace_time=None)
scheduler.start()
open(f"started.{os.getpid()}", "w").close()
sys.stdin.read()
scheduler.shutdown()
"""


class Fleet:
    def __init__(self, folder: Path, url: str) -> None:
        self.folder = folder
        self.environment = {**os.environ, "ENGINE": url}
        self.started: list[subprocess.Popen[bytes]] = []

    def start(self) -> subprocess.Popen[bytes]:
        command = [sys.executable, "-W", "ignore", "-c", PROGRAM]
        process = subprocess.Popen(command, cwd=self.folder, env=self.environment, stdin=subprocess.PIPE)
        self.started.append(process)
        eventually((self.folder / f"started.{process.pid}").exists)
        return process

    def ran(self, what: str) -> list[int]:
        """In which processes, in order."""
        log = self.folder / "log"
        lines = log.read_text().splitlines() if log.exists() else []
        return [int(line.split()[1]) for line in lines if line.startswith(what)]

    def until_runs(self, process: subprocess.Popen[bytes]) -> None:
        count = self.ran("often").count(process.pid)
        eventually(lambda: self.ran("often").count(process.pid) >= count + 3, 50)


@pytest.fixture
def fleet(redis_url: str, tmp_path: Path) -> Iterator[Fleet]:
    fleet = Fleet(tmp_path, redis_url)
    yield fleet
    for process in fleet.started:
        process.kill()
        process.communicate()


@pytest.mark.slow
def test_one_scheduler_runs_the_jobs_and_another_takes_over_if_it_is_cut_off_or_shut_down(fleet: Fleet) -> None:
    first = fleet.start()
    fleet.until_runs(first)
    second = fleet.start()
    fleet.until_runs(first)
    first.send_signal(signal.SIGSTOP)  # to the second it is as dead as one that was killed
    fleet.until_runs(second)
    count = fleet.ran("often").count(first.pid)
    first.send_signal(signal.SIGCONT)
    fleet.until_runs(second)
    assert fleet.ran("often").count(first.pid) == count  # not one job more, though some were due when it woke
    assert second.stdin is not None
    second.stdin.close()
    fleet.until_runs(first)
    assert second.wait(40) == 0
    assert fleet.ran("once") == [first.pid]  # not by the one that was started later, with the same job


def test_a_scheduler_that_is_asked_to_hand_over_does_so_when_its_jobs_have_ended(sqlite_url: str) -> None:
    class Scheduler(LeaderOnly, BackgroundScheduler): ...

    began, may_end, events = threading.Event(), threading.Event(), []

    def job(who: str) -> None:
        events.append(f"{who} begins")
        began.set()
        may_end.wait(60)
        events.append(f"{who} ends")

    with holdfast.connect(sqlite_url) as hf, holdfast.connect(sqlite_url) as other:
        schedulers = [Scheduler(client, "jobs", timezone="UTC") for client in (hf, other)]
        for who, scheduler in zip(("first", "second"), schedulers, strict=True):
            scheduler.add_job(job, "interval", [who], seconds=0.05, id="job")
            scheduler.start()
            eventually(lambda: hf.election("jobs").leader())
        began.wait(60)
        asked = ThreadPoolExecutor().submit(hf.election("jobs").hand_over, timeout_s=60, stay_out_s=3600)
        eventually(lambda: not schedulers[0]._candidate.leads)
        assert (events, asked.done()) == (["first begins"], False)
        may_end.set()
        asked.result()
        eventually(lambda: "second ends" in events)
        assert "first begins" not in events[1:]
        for scheduler in schedulers:
            scheduler.shutdown()


@pytest.mark.slow
def test_a_run_that_is_due_in_a_pause_is_made_up(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    class Scheduler(LeaderOnly, BackgroundScheduler): ...

    monkeypatch.setattr("holdfast.integrations.apscheduler.candidate.WAIT_S", 0.3)
    ran = threading.Event()
    # With recovery_s, the server's start counts as a loss.
    with RedisServer(tmp_path) as server, holdfast.connect(f"{server.url}?recovery_s=600") as client:
        scheduler = Scheduler(client, "jobs", ttl_s=2.0, timezone="UTC")
        scheduler.start()
        try:
            scheduler.add_job(ran.set, id="report", misfire_grace_time=2)
            time.sleep(7)  # longer than the grace that any change of leader gets
            assert not ran.is_set()
            drive(end_delay(client.session))
            assert ran.wait(20)
        finally:
            scheduler.shutdown()


def test_jobs_of_an_event_loop_run_while_it_leads(redis_url: str) -> None:
    class Scheduler(LeaderOnly, AsyncIOScheduler): ...

    async def main() -> None:
        ran, other = asyncio.Event(), asyncio.Event()
        with holdfast.connect(redis_url) as hf:
            leader = Scheduler(hf, "jobs", timezone="UTC")
            leader.add_job(ran.set, "interval", seconds=0.05, id="job")
            leader.start()
            await asyncio.wait_for(ran.wait(), 90)
            standby = Scheduler(hf, "jobs", timezone="UTC")
            standby.add_job(other.set, "interval", seconds=0.05, id="job")
            standby.start()
            ran.clear()
            await asyncio.wait_for(ran.wait(), 90)
            assert not other.is_set()
            leader.shutdown()
            await asyncio.wait_for(other.wait(), 40)
            standby.shutdown()
            await asyncio.sleep(0)  # which it does in the loop

    asyncio.run(main())


def test_another_version_of_apscheduler_is_refused_with_what_to_install() -> None:
    """Version 4 has the package, and no schedulers in it."""
    code = """
import sys
sys.modules["apscheduler.schedulers"] = None
from holdfast import Unsupported
try:
    import holdfast.integrations.apscheduler
except Unsupported as refused:
    print(refused)
"""
    said = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout
    assert "pip install 'apscheduler>=3." in said


@pytest.mark.parametrize("step", ["candidate.SchedulerCandidate._note_gap", "candidate.log.info"])
def test_a_scheduler_that_is_elected_as_it_shuts_down_ends_quietly(
    sqlite_url: str, step: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    class Scheduler(LeaderOnly, AsyncIOScheduler): ...

    elected: list[threading.Thread] = []
    stopped = threading.Event()

    def wait_for_shutdown(*_: object, **__: object) -> None:
        elected.append(threading.current_thread())
        stopped.wait(60)

    async def serve(hf: holdfast.Client) -> None:
        scheduler = Scheduler(hf, "jobs", timezone="UTC")
        scheduler.start()
        await asyncio.to_thread(eventually, lambda: elected)
        scheduler.shutdown()
        await asyncio.sleep(0)  # which it does in the loop

    monkeypatch.setattr(f"holdfast.integrations.apscheduler.{step}", wait_for_shutdown)
    with holdfast.connect(sqlite_url) as hf:
        asyncio.run(serve(hf))
        stopped.set()
        elected[0].join(60)
        assert hf.election("jobs").leader() is None
    assert [record.message for record in caplog.records if record.levelno >= logging.WARNING] == []
