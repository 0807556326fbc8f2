"""The console and `holdfast status` call only those a holder that are at work, and say what they leave out."""

import contextlib
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import holdfast
from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis import RedisServer
from holdfast.model import Turnstile
from holdfast.sync import Client
from tests.commands.console.test_lock_dialogs import DETAIL, enter, open_first_lock, wait_for_row
from tests.support.commands import Commands
from tests.support.console import ROWS, open_console
from tools.browser import Browser

pytestmark = [pytest.mark.live, pytest.mark.slow]

FIGURES = "document.querySelector('#figures').textContent"
CLAIMS = "[...document.querySelectorAll('#detail tbody tr')].map(row => [...row.cells].map(cell => cell.textContent))"
SINCE = "document.querySelector('#list tbody tr:not([aria-hidden])')?.cells[2].textContent"


@pytest.fixture
def on(tmp_path: Path, sqlite_url: str) -> Iterator[Commands]:
    with contextlib.closing(Commands(tmp_path, sqlite_url)) as commands:
        yield commands


@pytest.fixture
def client(sqlite_url: str) -> Iterator[Client]:
    with holdfast.connect(sqlite_url, owner="web-1") as client:
        yield client


def queue_up(on: Commands, *options: str) -> subprocess.Popen[bytes]:
    """Start a run of "deploy", and return it when it is in the queue of the mutex."""
    process = on.start("run", "deploy", *options, "--", "sh", "-c", "while [ -e gate ]; do sleep 0.1; done")
    eventually(lambda: any(claim.owner.endswith(f":{process.pid}") for claim in on.look("deploy").claims))
    return process


def states(browser: Browser) -> list[tuple[int, str]]:
    """Return the process id and the state in each row of the dialog."""
    return [(int(owner.rpartition(":")[2]), state) for owner, state, *_ in browser.run(CLAIMS)]


def status(on: Commands, *arguments: str) -> str:
    return " ".join(on.run("status", *arguments).out.split())


def test_runs_that_wait_for_a_shared_lock_are_its_waiters(browser: Browser, on: Commands) -> None:
    reader = on.holding("deploy", "--shared")
    writer = queue_up(on)
    last = queue_up(on, "--shared")
    open_console(browser, on, "--changes")
    browser.until(f"{FIGURES}.startsWith('held1waiting2') && {ROWS}.length == 1")
    open_first_lock(browser)
    assert states(browser) == [(reader.pid, "holds"), (writer.pid, "waits"), (last.pid, "waits")]

    for arguments in ((), ("lock:deploy",), ("shared:",), ("--all",), ("--exact", "deploy")):
        text = status(on, *arguments)
        assert (text.count(" holds "), text.count(" waits ")) == (1, 2), text
        assert f":{reader.pid} holds " in text
    # Programs still find both queues as they are stored.
    mutex, shared = on.status()
    assert (mutex["kind"], mutex["holders"], mutex["waiting"]) == ("lock", 1, 1)
    assert [claim["waits"] for claim in mutex["claims"] + shared["claims"]] == [True, True, False, True]

    # The last run waits in the mutex's queue, and the page must evict it from there.
    browser.click("#detail tbody tr:last-child button")
    browser.click("#proceed")
    browser.until("document.querySelector('#notice').textContent.includes('evicted')")

    reader.terminate()
    browser.until(f"{ROWS}.length == 1 && {ROWS}[0].startsWith('lockdeploy') && {ROWS}[0].includes(':{writer.pid}')")


def test_a_run_with_a_limit_shows_that_limit(browser: Browser, on: Commands) -> None:
    first = on.holding("deploy", "-n", "2")
    (on.folder / "ready.deploy").unlink()
    second = on.holding("deploy", "-n", "2")
    third = queue_up(on, "-n", "2")
    open_console(browser, on)
    browser.until(f"{FIGURES}.startsWith('held1waiting1') && {ROWS}.length == 1")
    open_first_lock(browser)
    assert "2 holders, limit 2; 1 waiting" in browser.run(DETAIL)
    assert states(browser) == [(first.pid, "holds"), (second.pid, "holds"), (third.pid, "waits")]
    assert status(on).count("holds, limit 2") == 2
    assert [lock["limit"] for lock in on.status()] == [None, 2]


def test_a_program_that_holds_the_mutex_beside_a_shared_run_is_a_holder(
    browser: Browser, on: Commands, client: Client
) -> None:
    reader = on.holding("deploy", "--shared")
    with client.lock("deploy"):
        open_console(browser, on)
        wait_for_row(browser, "lock", "web-1")
        wait_for_row(browser, "shared", f":{reader.pid}")
        assert status(on).count(" holds ") == 2


def test_a_party_at_a_barrier_waits(browser: Browser, on: Commands, client: Client) -> None:
    barrier = client.barrier("start", 2)
    with ThreadPoolExecutor() as pool:
        party = pool.submit(barrier.wait, timeout_s=120)
        try:
            open_console(browser, on, "--changes")
            browser.until(f"{FIGURES}.startsWith('held0waiting1')")
            assert "web-1" not in browser.run(ROWS)[0]
            open_first_lock(browser)
            assert "A barrier for 2 parties; 1 waiting" in browser.run(DETAIL)
            assert browser.run(CLAIMS)[0][:2] == ["web-1", "waits"]
            browser.click("#detail tbody button")
            browser.until("document.querySelector('#confirm-text').textContent.startsWith('It waits for barrier')")
            assert "web-1 waits" in status(on)
            assert [claim["waits"] for claim in on.status("barrier:")[0]["claims"]] == [True]
        finally:
            barrier.wait(timeout_s=120)
        party.result()


def test_a_dialog_says_what_it_leaves_out_and_shows_the_waiters(browser: Browser, on: Commands, client: Client) -> None:
    for number in range(203):
        enter(client, Turnstile("semaphore", "pool", 201), f"web-{number}")
    open_console(browser, on)
    wait_for_row(browser, "pool", "web-0")
    open_first_lock(browser)
    claims = browser.run(CLAIMS)
    assert len(claims) == 200
    assert [owner for owner, state, *_ in claims if state.startswith("waits")] == ["web-201", "web-202"]
    assert "Only the first 198 holders are shown." in browser.run(DETAIL)
    uncounted = "Callers that wait inside a client are not counted."
    assert uncounted in browser.run(DETAIL)
    assert uncounted in browser.run("document.querySelector('#locks').innerText")
    assert uncounted in status(on)


def test_a_holders_time_leaves_out_the_recovery_delay(browser: Browser, tmp_path: Path) -> None:
    with RedisServer(tmp_path) as server:
        url = f"{server.url}?recovery_s=600"  # so the server's start counts as a loss
        with contextlib.closing(Commands(tmp_path, url)) as on:
            queue_up(on)
            open_console(browser, on)
            wait_for_row(browser, "deploy", "may be held back")
            assert browser.run(SINCE) == "unknown"
            assert "admitted unknown" in status(on)
            eventually(lambda: on.look("deploy").admitted[0].held_s > 4)
            assert on.run("evict", "--pause").code == 0
            browser.until("document.querySelector('#pause').hidden")
            browser.run("location.reload()")
            since = browser.until(f"/^≥ (\\d+) s$/.exec({SINCE})?.[1]")
            assert int(since) < on.look("deploy").admitted[0].held_s - 4


def test_a_recovery_delay_is_left_out_although_it_ended_before_the_console_started(
    browser: Browser, redis_server: RedisServer, tmp_path: Path
) -> None:
    url = f"{redis_server.url}?recovery_s=600"
    with contextlib.closing(Commands(tmp_path, url)) as on:
        queue_up(on)
        eventually(lambda: on.look("deploy").admitted[0].held_s > 4)
        assert on.run("evict", "--pause").code == 0
        assert "holds at least" in status(on)
        open_console(browser, on)
        since = browser.until(f"/^≥ (\\d+) s$/.exec({SINCE})?.[1]")
        assert int(since) < on.look("deploy").admitted[0].held_s - 3
