"""The console's events and failovers say only what is known. With real processes, a real Redis and a real browser."""

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import holdfast
from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis import RedisServer
from tests.commands.console.test_failures import sees
from tests.support.commands import Commands
from tests.support.console import open_console
from tools.browser import Browser

pytestmark = [pytest.mark.live, pytest.mark.slow]

EVENTS = "[...document.querySelectorAll('#events li span')].map(event => event.textContent)"

WORKER = """
import pathlib, signal, sys, time, holdfast

def step(lease):
    while lease.partition == 11 and pathlib.Path(f"hang.{sys.argv[1]}").exists():
        pathlib.Path("hangs").touch()
        time.sleep(0.05)
    time.sleep(0.01)

with holdfast.connect() as hf, hf.partitions("orders", 12).join(name=sys.argv[1]) as share:
    signal.signal(signal.SIGTERM, lambda *_: share.stop())
    share.run(step)
"""


@pytest.fixture
def on(tmp_path: Path, redis_server: RedisServer) -> Iterator[Commands]:
    with contextlib.closing(Commands(tmp_path, redis_server.url)) as commands:
        yield commands


@pytest.fixture
def hf(redis_server: RedisServer) -> Iterator[holdfast.sync.Client]:
    with holdfast.connect(redis_server.url, owner="test:1") as client:
        yield client


def start_candidate(on: Commands, hf: holdfast.sync.Client, *options: str) -> tuple[subprocess.Popen[bytes], str]:
    """Start a `holdfast lead` behind the present leader, and return its process and its owner."""
    election = hf.election("scheduler")
    ahead = len(election.candidates())
    process = on.start("lead", "scheduler", *options, "--", "sh", "-c", "while [ -e gate ]; do sleep 0.1; done")
    eventually(lambda: len(election.candidates()) > ahead)
    return process, election.candidates()[-1].owner


def test_a_killed_standby_neither_leads_nor_leaves(browser: Browser, on: Commands, hf: holdfast.sync.Client) -> None:
    with hf.election("scheduler").campaign():
        open_console(browser, on)
        sees(browser, "#elections tr", "test:1")
        standby, owner = start_candidate(on, hf)
        sees(browser, "#events li", f"{owner} joined")
        standby.kill()
        standby.wait()
    sees(browser, "#events li", "nobody leads")
    assert not [event for event in browser.run(EVENTS) if event.startswith((f"{owner} leads", f"{owner} left"))]


def test_a_winner_leads_only_once_it_has_taken_over(browser: Browser, on: Commands, hf: holdfast.sync.Client) -> None:
    with hf.election("scheduler").campaign():
        standby, owner = start_candidate(on, hf, "--ttl", "600")
        open_console(browser, on)
        sees(browser, "#elections tr", owner, "stands by")
        standby.send_signal(signal.SIGSTOP)
        os.waitpid(standby.pid, os.WUNTRACED)
    assert f"{owner} is elected" in sees(browser, "#events li", owner, "(token")
    sees(browser, "#elections tr", owner, "admitted")
    assert "admitted" in on.run("status").out
    standby.send_signal(signal.SIGCONT)
    sees(browser, "#events li", f"{owner} leads (token")


def test_a_process_freed_by_its_machine_has_not_left(browser: Browser, on: Commands, hf: holdfast.sync.Client) -> None:
    on.environment["HOLDFAST_LIVENESS_DIR"] = str(on.folder / "liveness")
    with hf.election("scheduler").campaign():
        first, owner = start_candidate(on, hf, "--ttl", "600")
        start_candidate(on, hf, "--ttl", "600")
    eventually(lambda: hf.election("scheduler").leader().state == "running")
    open_console(browser, on)
    sees(browser, "#elections tr", "scheduler", owner)
    first.kill()
    sees(browser, "#events li", "leads (token")
    assert f"{owner} is no longer listed" in browser.run(EVENTS)


def test_no_candidate_leaves_in_a_hand_over_or_a_restart_of_redis(
    browser: Browser, on: Commands, hf: holdfast.sync.Client, redis_server: RedisServer
) -> None:
    with hf.election("scheduler").campaign():
        owners = [start_candidate(on, hf)[1] for _ in range(3)]
    departures = {f"{owner} left" for owner in owners}
    open_console(browser, on)
    sees(browser, "#elections tr", owners[0], "running")
    hf.election("scheduler").hand_over(owners[2])
    sees(browser, "#elections tr", owners[2], "running")
    assert not departures & set(browser.run(EVENTS))
    redis_server.restart()
    sees(browser, "#events li", "nobody leads")
    assert not departures & set(browser.run(EVENTS))


def test_a_move_is_unfinished_while_a_hung_worker_keeps_a_partition(
    browser: Browser, on: Commands, hf: holdfast.sync.Client
) -> None:
    def start_worker(name: str) -> subprocess.Popen[bytes]:
        on.started.append(subprocess.Popen([sys.executable, "-c", WORKER, name], cwd=on.folder, env=on.environment))
        return on.started[-1]

    (on.folder / "hang.old").touch()
    old = start_worker("old")
    eventually((on.folder / "hangs").exists)
    open_console(browser, on)
    sees(browser, "#partitions", "all owned")
    start_worker("new")
    assert sees(browser, "#events li span", " joined") == "new joined"
    eventually(lambda: 11 in hf.partitions("orders", 12).assignment().by_name().get("new", ()))

    old.send_signal(signal.SIGTERM)
    sees(browser, "#partitions tr", "leaving")
    eventually(lambda: [member["owned"] for member in on.overview()["partitions"][0]["members"]] == [11, 1])
    latest_story = on.run("status", "--failovers").out.partition("assignment 3")[2].partition("assignment")[0]
    assert "with its owner" not in latest_story
    assert "took: unfinished" in latest_story
    sees(browser, "#failovers summary", "assignment 3", "unfinished")
    assert "old is leaving" in browser.run(EVENTS)
    assert [member["name"] for member in on.overview()["partitions"][0]["members"]] == ["new", "old"]

    (on.folder / "hang.old").unlink()
    browser.until("!document.querySelector('#failovers').textContent.includes('unfinished')")


def test_a_failover_keeps_its_time_while_the_command_restarts(
    browser: Browser, on: Commands, hf: holdfast.sync.Client
) -> None:
    election = hf.election("scheduler")
    with election.campaign():
        script = "until rm crash 2> /dev/null || [ ! -e gate ]; do sleep 0.02; done; exit 1"
        on.start("lead", "scheduler", "--ready-timeout", "600", "--", "sh", "-c", script)
        eventually(election.candidates)
    open_console(browser, on)
    sees(browser, "#failovers details", "CMD started")
    summary = sees(browser, "#failovers summary", "after test:1")
    at = on.overview()["failovers"][0]["at"]
    (on.folder / "crash").touch()
    sees(browser, "#failovers details", "CMD ended")
    assert sees(browser, "#failovers summary", "after test:1") == summary
    assert on.overview()["failovers"][0]["at"] == at
