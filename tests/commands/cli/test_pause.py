"""The commands show the pause after a loss, end it, and skip no job because of it."""

import json
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import holdfast
from holdfast._commands.console.collector import StatusCollector
from holdfast._commands.status.follow import StatusFollower
from holdfast._runtime.threads import drive
from holdfast.core import recovery
from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis import RedisServer
from tests.support.commands import Commands

pytestmark = pytest.mark.live

LONG = "recovery_s=600"
"""With this option, the pause outlasts any test."""


@pytest.fixture
def restarted(tmp_path: Path) -> Iterator[RedisServer]:
    """A Redis that has just started from a snapshot."""
    (tmp_path / "redis").mkdir()
    with RedisServer(tmp_path / "redis") as server:
        with holdfast.connect(server.url) as client, client.lock("before"):
            pass
        server.command("SAVE")
        server.restart()
        yield server


@pytest.fixture
def on(restarted: RedisServer, tmp_path: Path) -> Iterator[Commands]:
    commands = Commands(tmp_path, f"{restarted.url}?{LONG}")
    yield commands
    commands.close()


def held_back(on: Commands) -> dict[str, Any]:
    findings = json.loads(on.run("doctor", "--json", "--for", "10ms").out)["findings"]
    return next(finding for finding in findings if finding["check"] == "held back")


def test_status_shows_the_pause_and_evict_ends_it_for_the_jobs_that_wait(on: Commands) -> None:
    job = on.start("run", "x", "--timeout", "0", "--", "echo", "ran")
    eventually(lambda: job.poll() is not None or on.look("x").admitted)
    text = " ".join(on.run("status").out.split())
    assert "locks are held back until" in text
    assert "Redis was restarted" in text or "only just started" in text
    assert "holdfast evict --pause" in text
    assert f":{job.pid} admitted " in text
    ended = on.run("evict", "--pause")
    assert (ended.code, ended.out.startswith("ended the pause")) == (0, True)
    assert "two holders" in ended.err
    assert on.ended(job)[:2] == (0, "ran\n")
    again = on.run("evict", "--pause")
    assert (again.code, again.out, "no lock is held back" in again.complaint) == (1, "", True)


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    ["--shared -w 0", "--once-per 1h -w 0.1", "--once-per 1h --at-most-once -w 0", "-w 0.1 --busy-exit 0"],
)
def test_no_way_to_skip_a_command_skips_it_in_a_pause(on: Commands, options: str) -> None:
    arguments = ("run", "x", *options.split(), "--", "echo", "ran")
    jobs = [on.start(*arguments) for _ in range(2 if "--shared" in options else 1)]
    eventually(lambda: any(job.poll() is not None for job in jobs) or len(on.look("x").claims) == len(jobs))
    time.sleep(2.5)  # longer than any timeout of the jobs
    assert on.run("evict", "--pause").code == 0
    assert [on.ended(job)[:2] for job in jobs] == [(0, "ran\n")] * len(jobs)


def test_a_command_that_gives_up_says_that_its_lock_is_held_back(on: Commands) -> None:
    done = on.run("run", "x", "--timeout", "0.1", "--", "true")
    assert (done.code, "was not acquired: it is held back for" in done.err) == (75, True)


@pytest.mark.slow
def test_the_doctor_sees_a_pause_that_no_client_has_noticed_and_writes_nothing(
    on: Commands, restarted: RedisServer
) -> None:
    marker = restarted.command("HGETALL", "holdfast:{:}:marker")
    finding = held_back(on)
    assert (finding["severity"], "evict --pause" in finding["fix"]) == ("note", True)
    assert restarted.command("HGETALL", "holdfast:{:}:marker") == marker
    assert on.run("evict", "--pause").code == 0
    assert held_back(on)["severity"] == "fine"


def test_a_user_who_may_not_write_still_gets_the_status(on: Commands, restarted: RedisServer) -> None:
    restarted.command("ACL", "SETUSER", "reader", "on", ">pw", "~*", "&*", "+@all", "-@write")
    done = on.run("status", "--engine", restarted.url.replace("://", "://reader:pw@"))
    assert (done.code, done.out.splitlines()[-1]) == (0, "nobody holds anything")


def test_the_console_and_watch_follow_the_pause(restarted: RedisServer) -> None:
    published: dict[str, Any] = {}
    with holdfast.connect(f"{restarted.url}?{LONG}") as client:
        drive(StatusCollector(client.session, published.__setitem__).round())
        assert published["fleet"]["pause"]["until"] > published["fleet"]["at"] + 300
        follower = StatusFollower(client.session)
        assert [event.kind for event in drive(follower.look())] == ["held_back"]
        assert drive(follower.look()) == []
        drive(recovery.end_delay(client.session))
        eventually(lambda: [event.kind for event in drive(follower.look())] == ["resumed"])


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["sqlite", "postgres"])
def test_the_marks_of_a_pause_are_shown_as_a_pause_and_not_as_locks(
    engine: str, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    url = f"sqlite:///{tmp_path / 'locks.db'}" if engine == "sqlite" else request.getfixturevalue("postgres_url")
    on = Commands(tmp_path, url)
    with holdfast.connect(url) as client:
        with client.lock("before"):
            pass
        assert on.overview()["pause"] is None
        client.session.continuity.lost("it was restored", life="second")
        drive(recovery.share(client.session))
        status: Any = on.overview()
        assert (status["pause"]["why"], status["locks"]) == ("it was restored", [])
        assert "it was restored" in held_back(on)["what"]
        assert on.run("evict", "--pause").code == 0
        assert on.run("status").out == "nobody holds anything\n"
        eventually(lambda: client.lock("x").try_acquire())
        published: list[Any] = []
        drive(StatusCollector(client.session, lambda _, data: published.append(data)).round())
        assert "loss" not in json.dumps(published)


@pytest.mark.parametrize("arguments", ["", "x --pause", "--pause --all", "--pause --token 1"])
def test_evict_takes_either_a_name_or_the_pause(tmp_path: Path, arguments: str) -> None:
    assert Commands(tmp_path, f"sqlite:///{tmp_path / 'locks.db'}").run("evict", *arguments.split()).code == 2
