"""What the console shows of failures, and the times and causes that it gives. In a real browser."""

import contextlib
import json
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

import holdfast
from holdfast._commands.console.updates import LINGER_S
from holdfast._commands.status.events import GAP_S
from holdfast.lab.servers import eventually
from tests.support.commands import Commands
from tests.support.console import ROWS, open_console
from tests.support.peer import Peer
from tools.browser import Browser

pytestmark = [pytest.mark.live, pytest.mark.slow]

TTL_S = 4.0
GREEN = "document.querySelectorAll('#elections .good').length"


@pytest.fixture
def url(tmp_path: Path) -> str:
    return f"sqlite:///{tmp_path / 'engine.db'}"


@pytest.fixture
def on(tmp_path: Path, url: str) -> Iterator[Commands]:
    with contextlib.closing(Commands(tmp_path, url)) as commands:
        yield commands


@pytest.fixture
def peer(url: str) -> Iterator[Peer]:
    with contextlib.closing(Peer("sync", url, owner="doomed:1")) as started:
        yield started


def sees(browser: Browser, selector: str, *words: str) -> str:
    """Wait for a visible element with all ``words``, and return its text."""
    visible = f"[...document.querySelectorAll({json.dumps(selector)})].filter(node => node.checkVisibility())"
    has_words = f"text => {json.dumps(words)}.every(word => text.includes(word))"
    return browser.until(f"{visible}.map(node => node.textContent).find({has_words})")


def test_sections_and_failovers_outlast_the_last_member(browser: Browser, on: Commands, peer: Peer, url: str) -> None:
    with holdfast.connect(url) as hf, hf.election("scheduler").campaign():
        pass
    peer.do("campaign", "scheduler", "", TTL_S)
    peer.do("join", "workers", "", TTL_S)
    peer.do("share", "orders", 12, TTL_S)
    open_console(browser, on)
    sees(browser, "#partitions", "all owned")
    peer.signal(signal.SIGKILL)
    eventually(lambda: not any(on.overview().values()))
    with holdfast.connect(url) as hf, hf.lock("later"):
        browser.until(f"{ROWS}.join().includes('later')")  # so the console has listed the names again
        sees(browser, "#elections tr", "scheduler", "no leader")
        sees(browser, "#groups tr", "workers", "no members")
        sees(browser, "#partitions", "0 of 12 owned")
        sees(browser, "#failovers summary", "doomed:1 leads after")
    assert "nobody leads scheduler" in on.run("status", "election:scheduler").out
    assert on.overview("election:scheduler")["elections"] == []


def test_a_suspect_leader_is_not_green(browser: Browser, on: Commands, peer: Peer) -> None:
    peer.do("campaign", "scheduler", "", 10)
    open_console(browser, on)
    browser.until(f"{GREEN} == 1")
    peer.signal(signal.SIGSTOP)
    sees(browser, "#elections .warn", "suspect")
    assert browser.run(GREEN) == 0


def test_a_restart_between_two_polls_is_an_event(browser: Browser, on: Commands) -> None:
    script = "until rm crash 2> /dev/null || [ ! -e gate ]; do sleep 0.02; done; exit 1"
    on.start("lead", "scheduler", "--", "sh", "-c", script)
    console = open_console(browser, on)
    sees(browser, "#elections .good", "running")
    console.send_signal(signal.SIGSTOP)
    with holdfast.connect(on.environment["HOLDFAST_URL"]) as hf:
        (on.folder / "crash").touch()
        eventually(lambda: hf.election("scheduler").leader().state == "restarting")
        eventually(lambda: hf.election("scheduler").leader().state == "running")
    console.send_signal(signal.SIGCONT)
    sees(browser, "#events li", "has restarted its command")


def test_a_restarting_leader_is_not_green(browser: Browser, on: Commands, url: str) -> None:
    with holdfast.connect(url) as hf, hf.election("scheduler").campaign() as leadership:
        open_console(browser, on)
        browser.until(f"{GREEN} == 1")
        leadership.note(state="restarting")
        leadership.update()
        sees(browser, "#elections .warn", "restarting")
        assert browser.run(GREEN) == 0
        sees(browser, "#events li.warn", "is restarting")


def test_a_holders_time_leaves_out_its_wait(browser: Browser, on: Commands, peer: Peer, url: str) -> None:
    wait_s = 5
    with holdfast.connect(url) as hf, hf.lock("report"):
        peer.order("acquire", "report")
        open_console(browser, on)
        eventually(lambda: on.waiting("report"))
        time.sleep(wait_s)
        released_at = time.monotonic()
    peer.answer()
    sees(browser, "#list td.who", "doomed:1")
    browser.click("#list tbody button")
    sees(browser, "#detail tbody tr", "doomed:1", "holds")
    cells = ("#list td.who + td", "#detail tbody td.number")
    shown = [browser.run(f"document.querySelector('{cell}').textContent") for cell in cells]
    shown.append(on.run("status").out.partition("holds")[2].strip())
    for text in shown:
        number, unit = text.split()[:2]
        assert unit == "ms" or float(number) <= time.monotonic() - released_at + 0.5, shown


def test_a_failover_after_a_death_has_no_duration(browser: Browser, on: Commands, peer: Peer, url: str) -> None:
    peer.do("campaign", "scheduler", "", TTL_S)
    peer.signal(signal.SIGKILL)
    with holdfast.connect(url, owner="heir:2") as hf:
        hf.election("scheduler").campaign().resign()
        with hf.election("scheduler").campaign():
            open_console(browser, on)
            assert sees(browser, "#failovers summary", "after doomed:1").endswith("took: unknown")
            assert sees(browser, "#failovers summary", "after heir:2").endswith("s")
            after_resignation, after_death, _ = on.overview()["failovers"]
            assert after_resignation["took_s"] >= 0
            assert after_death["took_s"] is None
            assert "unknown" in on.run("status").out


def test_events_while_no_page_was_open_get_no_false_time_or_cause(browser: Browser, on: Commands, url: str) -> None:
    with holdfast.connect(url, owner="early:1") as early, holdfast.connect(url, owner="late:2") as late:
        membership = early.group("workers").join(ttl_s=TTL_S)
        open_console(browser, on)
        sees(browser, "#groups", "early:1")
        address = browser.run("location.href")
        browser.go("about:blank")
        time.sleep(LINGER_S + 3)
        membership.release()
        before = time.time()
        with late.group("others").join():
            after = time.time()
            time.sleep(TTL_S + GAP_S)
            browser.go(address)
            gone = sees(browser, "#events li", "early:1")
            assert "lease ran out" not in gone
            assert "is no longer listed" in gone
            assert "between" in gone
            joined = sees(browser, "#events li", "late:2 joined")
            seconds = range(int(before) - 1, int(after) + 2)
            assert any(time.strftime("%H:%M:%S", time.localtime(second)) in joined for second in seconds)
