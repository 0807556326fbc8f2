"""Evicting, handing over and draining in a real browser: each shows its progress and its own outcome."""

import contextlib
import json
import signal
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

import holdfast
from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis import RedisServer
from tests.support.commands import Commands
from tests.support.console import open_console
from tools.browser import Browser

pytestmark = [pytest.mark.live, pytest.mark.slow]

BUTTONS = "[...document.querySelectorAll('#confirm .bar button:not([hidden])')].map(button => button.textContent)"
NOTICES = "document.querySelector('#notice').innerText"
PROBLEM = "document.querySelector('#problem').textContent"

PATIENT_EVICTIONS = """
import functools
from holdfast._commands.console import actions

actions.evict = functools.partial(actions.evict, timeout_s=3600)
"""
"""Keeps an eviction under way until the holder leaves, however long the test's clicks take."""


@pytest.fixture
def on(tmp_path: Path) -> Iterator[Commands]:
    with (
        RedisServer(tmp_path, "--appendonly", "yes") as server,
        contextlib.closing(Commands(tmp_path, server.url)) as commands,
    ):
        yield commands


def connect(on: Commands, owner: str) -> holdfast.sync.Client:
    return holdfast.connect(on.environment["HOLDFAST_URL"], owner=owner, patience_s=30)


def click(browser: Browser, selector: str) -> None:
    browser.until(f"document.querySelector({json.dumps(selector)})?.checkVisibility()")
    browser.click(selector)


def ask_to_evict(browser: Browser, name: str) -> None:
    button = f"[...document.querySelectorAll('#list tbody button')].find(button => button.innerText.endsWith('{name}'))"
    browser.until(f"Boolean({button})")
    browser.run(f"{button}.click()")
    click(browser, "#detail td button")


def close_dialogs(browser: Browser) -> None:
    browser.click("#cancel")
    browser.click("#detail form button")


def hold_stubbornly(on: Commands, name: str) -> subprocess.Popen[bytes]:
    """Start a `run` whose command ignores SIGTERM. Pause it, or it would kill that command 10 s into an eviction."""
    holder = on.holding(name, "--ttl", "3600", script="trap '' TERM")
    holder.send_signal(signal.SIGSTOP)
    return holder


def test_an_eviction_shows_its_progress_and_its_outcome_and_leaves_other_dialogs_alone(
    browser: Browser, on: Commands
) -> None:
    holder = hold_stubbornly(on, "stubborn")
    with connect(on, "web-1:4711") as hf, hf.lock("other", ttl_s=600) as other:
        open_console(browser, on, "--changes", prelude=PATIENT_EVICTIONS)
        ask_to_evict(browser, "stubborn")
        browser.click("#proceed")
        assert browser.run(BUTTONS) == ["Close"]
        browser.until(rf"/evicting .* from lock:stubborn\s+[1-9]\d* s/.test({NOTICES})")
        close_dialogs(browser)

        ask_to_evict(browser, "stubborn")
        assert browser.run(BUTTONS) == ["Close"]
        close_dialogs(browser)

        ask_to_evict(browser, "other")
        assert browser.run(BUTTONS) == ["Cancel", "Evict"]
        on.open_gate()
        holder.send_signal(signal.SIGCONT)
        browser.until(f"/evicted .* from lock:stubborn/.test({NOTICES})")
        assert browser.run("document.querySelector('#confirm').open")
        other.ensure_held()
    assert sum(url.endswith("/evict") for url in browser.requested) == 1


def test_an_eviction_by_force_says_that_the_command_may_still_run(browser: Browser, on: Commands) -> None:
    hold_stubbornly(on, "stubborn")
    open_console(browser, on, "--changes")
    ask_to_evict(browser, "stubborn")
    browser.click("#proceed")
    browser.until(f"/evicted .* may still run/.test({NOTICES})")


def test_a_second_eviction_works_meanwhile_and_a_lost_reply_is_an_unknown_outcome(
    browser: Browser, on: Commands
) -> None:
    hold_stubbornly(on, "stubborn")
    with connect(on, "web-1:4711") as hf:
        other = hf.lock("other", ttl_s=600).acquire()
        console = open_console(browser, on, "--changes", prelude=PATIENT_EVICTIONS)
        ask_to_evict(browser, "stubborn")
        browser.click("#proceed")
        browser.until(f"/evicting .* from lock:stubborn/.test({NOTICES})")
        close_dialogs(browser)
        ask_to_evict(browser, "other")
        browser.click("#proceed")
        browser.until(f"{NOTICES}.includes('evicted web-1:4711 from lock:other')")
        with pytest.raises(holdfast.LeaseLost):
            other.release()
    console.kill()
    browser.until(f"/lock:stubborn: .*outcome is unknown/.test({NOTICES})")
    browser.click("#notice .warning button")  # although the lock's dialog is still open
    assert "stubborn" not in browser.run(NOTICES)


def test_a_waiter_that_has_become_the_holder_is_not_evicted_as_a_waiter(browser: Browser, on: Commands) -> None:
    with connect(on, "web-1:4711") as first, connect(on, "web-2:4712") as second:
        leases = [first.lock("report", ttl_s=600).acquire()]
        waiter = threading.Thread(target=lambda: leases.append(second.lock("report", ttl_s=600).acquire()))
        waiter.start()
        open_console(browser, on, "--changes")
        click(browser, "#list tbody button")
        click(browser, "#detail tr:nth-child(2) button")
        leases[0].release()
        waiter.join()
        browser.click("#proceed")
        browser.until(f"{PROBLEM}.includes('nothing was evicted')")
        assert browser.run(BUTTONS) == ["Close"]
        leases[1].release()


def test_a_hand_over_shows_its_progress_and_its_outcome_after_its_dialog_is_closed(
    browser: Browser, on: Commands
) -> None:
    with connect(on, "web-1:4711") as first, connect(on, "web-2:4712") as second:
        terms = [first.election("backup").campaign()]
        asked = threading.Event()
        terms[0].on_hand_over(lambda request: asked.set())
        candidate = threading.Thread(target=lambda: terms.append(second.election("backup").campaign()))
        candidate.start()
        open_console(browser, on, "--changes")
        click(browser, "#elections td button")
        browser.click("#proceed")
        assert browser.run(BUTTONS) == ["Close"]
        browser.press("Escape")
        eventually(asked.is_set)
        browser.until(f"{NOTICES}.includes('handing over election:backup')")
        terms[0].resign()
        browser.until(f"{NOTICES}.includes('web-2:4712 leads election:backup')")
        candidate.join()


def reload(browser: Browser) -> None:
    browser.run("window.is_old = true")
    browser.call("Page.reload")
    browser.until("!window.is_old && document.readyState == 'complete'")


def start_candidates(on: Commands, stack: contextlib.ExitStack) -> list[holdfast.sync.Leadership]:
    """Let web-1 lead the election "backup", and web-2 stand by. Return the list to which each adds its term."""
    first, second = (stack.enter_context(connect(on, owner)).election("backup") for owner in ("web-1:1", "web-2:2"))
    terms = [first.campaign()]
    threading.Thread(target=lambda: terms.append(second.campaign()), daemon=True).start()
    eventually(first.candidates)
    return terms


def test_a_hand_over_is_refused_if_another_leads_than_the_dialog_named(browser: Browser, on: Commands) -> None:
    for _ in range(2):
        on.start("lead", "backup", "--", "sh", "-c", "while [ -e gate ]; do sleep 0.1; done")
    open_console(browser, on, "--changes")
    click(browser, "#elections td button")
    with connect(on, "operator") as hf:
        election = hf.election("backup")
        successor = election.hand_over(timeout_s=60)
        browser.click("#proceed")
        browser.until(f"{PROBLEM} || {NOTICES}.includes(' leads ')")
        leader = election.leader()
        assert leader is not None
        assert leader.id == successor.id
    assert f"nothing was handed over: {successor.owner} leads election:backup now" in browser.run(PROBLEM)


def test_two_tabs_that_confirm_a_hand_over_start_only_one(browser: Browser, on: Commands) -> None:
    with contextlib.ExitStack() as stack:
        terms = start_candidates(on, stack)
        open_console(browser, on, "--changes")
        other = stack.enter_context(Browser())
        other.go(browser.run("`${location.href}#token=${sessionStorage.token}`"))
        for tab in (browser, other):
            click(tab, "#elections td button")
        browser.click("#proceed")
        other.until(f"{NOTICES}.includes('handing over election:backup')")
        other.click("#proceed")
        other.until(f"{PROBLEM}.includes('under way already')")
        terms[0].resign()
        for tab in (browser, other):
            tab.until(f"{NOTICES}.includes('web-2:2 leads election:backup')")


def test_a_frozen_run_whose_lease_expires_during_its_eviction_may_still_run(browser: Browser, on: Commands) -> None:
    holder = on.holding("frozen")
    open_console(browser, on, "--changes", prelude=PATIENT_EVICTIONS)
    ask_to_evict(browser, "frozen")
    holder.send_signal(signal.SIGSTOP)
    browser.click("#proceed")
    browser.until(f"{NOTICES}.includes('evicted')")
    assert "may still run" in browser.run(NOTICES)

    reload(browser)
    browser.until(f"{NOTICES}.includes('may still run')")
    browser.click("#notice .warning button")
    reload(browser)
    browser.until("document.querySelector('#status').textContent == 'live'")
    assert not browser.run(NOTICES)


def test_a_reload_keeps_the_progress_and_then_shows_the_outcome(browser: Browser, on: Commands) -> None:
    with contextlib.ExitStack() as stack:
        terms = start_candidates(on, stack)
        open_console(browser, on, "--changes")
        click(browser, "#elections td button")
        browser.click("#proceed")
        browser.until(f"{NOTICES}.includes('handing over election:backup')")
        reload(browser)
        browser.until(f"{NOTICES}.includes('handing over election:backup')")
        terms[0].resign()
        browser.until(f"{NOTICES}.includes('web-2:2 leads election:backup')")


def test_an_action_is_in_the_log_even_if_the_console_is_killed(browser: Browser, on: Commands) -> None:
    hold_stubbornly(on, "stubborn")
    with contextlib.ExitStack() as stack:
        terms = start_candidates(on, stack)
        asked = threading.Event()
        terms[0].on_hand_over(lambda request: asked.set())
        console = open_console(browser, on, "--changes", prelude=PATIENT_EVICTIONS)
        ask_to_evict(browser, "stubborn")
        browser.click("#proceed")
        browser.until(rf"/evicting .*\s[1-9]\d* s/.test({NOTICES})")
        close_dialogs(browser)
        click(browser, "#elections td button")
        browser.click("#proceed")
        eventually(asked.is_set)
        console.kill()
        log = on.ended(console).err
        terms[0].resign()
        eventually(lambda: len(terms) == 2)
    assert "evicting the client" in log
    assert "handing over the leadership of backup from web-1:1" in log


@pytest.fixture
def nodes(browser: Browser, on: Commands) -> Iterator[list[RedisServer]]:
    """The four nodes of a store. The browser shows the plan to drain the first."""
    with contextlib.ExitStack() as stack:
        servers = []
        for number in range(4):
            (folder := on.folder / f"r{number}").mkdir()
            servers.append(stack.enter_context(RedisServer(folder, "--appendonly", "yes")))
        options = [f"--node=r{number}={server.url}" for number, server in enumerate(servers)]
        assert on.run("store", "create", "sessions", "--partitions", "16", *options).code == 0
        open_console(browser, on, "--changes", "--store", "sessions")
        click(browser, "#stores td button")
        browser.click("#proceed")
        browser.until(f"{BUTTONS}.includes('Drain')")
        yield servers


@pytest.mark.usefixtures("nodes")
def test_a_drain_is_followed_to_its_end_and_the_last_needed_nodes_offer_none(browser: Browser) -> None:
    browser.click("#proceed")
    browser.until(f"{NOTICES}.includes('drained r0 of the store sessions')")
    browser.until("!document.querySelector('#stores td button')")


def test_a_drain_that_fails_says_so(browser: Browser, nodes: list[RedisServer]) -> None:
    for node in nodes[1:]:
        node.kill()
    browser.click("#proceed")
    browser.until(f"{NOTICES}.includes('draining r0 of the store sessions failed: ')")
