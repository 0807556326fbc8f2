"""The console's locks in a real browser: old data is never shown as live, and dialogs and errors explain themselves."""

import contextlib
import json
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import holdfast
from holdfast._runtime.threads import drive
from holdfast.core.eviction import EVICTIONS
from holdfast.core.hand_over_requests import requests_turnstile
from holdfast.model import UNBOUNDED, Claim, Turnstile
from holdfast.sync import Client
from tests.support.commands import Commands
from tests.support.console import ROWS, RUN_HOLDFAST, open_console
from tests.support.job_members import until
from tools.browser import Browser

pytestmark = [pytest.mark.live, pytest.mark.slow]

DETAIL = "document.querySelector('#detail').innerText"
PROBLEM = "document.querySelector('#problem').textContent"
STATUS = "document.querySelector('#status').textContent"
FOCUSED = "document.activeElement.closest('tr')?.textContent"


@pytest.fixture
def on(tmp_path: Path, sqlite_url: str) -> Iterator[Commands]:
    with contextlib.closing(Commands(tmp_path, sqlite_url)) as commands:
        yield commands


@pytest.fixture
def first(sqlite_url: str) -> Iterator[Client]:
    with holdfast.connect(sqlite_url, owner="web-1") as client:
        yield client


@pytest.fixture
def second(sqlite_url: str) -> Iterator[Client]:
    with holdfast.connect(sqlite_url, owner="web-2") as client:
        yield client


def wait_for_row(browser: Browser, *words: str) -> None:
    browser.until(f"{ROWS}.some(row => {json.dumps(words)}.every(word => row.includes(word)))")


def open_first_lock(browser: Browser) -> None:
    # Rows may arrive before the first poll is complete. Until then, the dialog says that it is out of date.
    browser.until("document.querySelector('#status').textContent == 'live'")
    browser.click("#list tbody button")
    browser.until("document.querySelector('#detail').open")


def enter(client: Client, turnstile: Turnstile, owner: str, weight: int = 1) -> None:
    """Put a claim into a queue, where it holds or waits without a thread."""
    session = client.session
    drive(session.call(session.engine.enter(turnstile, Claim(owner, weight, 600.0, "", owner), False)))


def test_the_list_goes_on_while_a_row_has_the_focus(browser: Browser, on: Commands, first: Client) -> None:
    with first.lock("report"):
        open_console(browser, on)
        wait_for_row(browser, "report", "web-1")
        open_first_lock(browser)
        browser.press("Escape")
        browser.until(f"{FOCUSED}?.includes('report')")
        with first.lock("backup"):
            browser.until(f"{ROWS}[0].includes('backup')")
            assert "report" in browser.run(FOCUSED)


def test_rows_keep_their_places_under_a_moving_pointer_but_stay_current(
    browser: Browser, on: Commands, first: Client, second: Client
) -> None:
    with first.lock("report"):
        open_console(browser, on)
        wait_for_row(browser, "report", "web-1")
        open_first_lock(browser)
        browser.press("Escape")
        x, y = browser.run("(({x, y}) => [x + 5, y + 5])(document.activeElement.getBoundingClientRect())")
        browser.call("Input.dispatchMouseEvent", type="mouseMoved", x=x, y=y)
        browser.run(
            "setInterval(() => document.querySelector('#list tbody').dispatchEvent(new Event('pointermove')), 50)"
        )
    wait_for_row(browser, "report", "free now")
    with second.lock("report"), second.lock("backup"):
        wait_for_row(browser, "report", "web-2")
        wait_for_row(browser, "backup", "web-2")
        assert "report" in browser.run(ROWS)[0]


def test_an_open_dialog_shows_the_next_holder_of_a_lock_that_was_free(
    browser: Browser, on: Commands, first: Client, second: Client
) -> None:
    with first.lock("report"):
        open_console(browser, on)
        wait_for_row(browser, "report", "web-1")
        open_first_lock(browser)
    browser.until(f"{DETAIL}.includes('Nobody holds or waits for it now') && !{ROWS}.length")
    with second.lock("report"):
        browser.until(f"{DETAIL}.includes('web-2')")


def test_an_open_dialog_says_when_it_gets_no_updates(browser: Browser, on: Commands, first: Client) -> None:
    with first.lock("report"):
        console = open_console(browser, on)
        wait_for_row(browser, "report", "web-1")
        open_first_lock(browser)
        console.kill()
        browser.until(f"{DETAIL}.includes('Out of date: the console does not answer')")


def test_the_page_is_not_live_while_the_console_is_paused(browser: Browser, on: Commands) -> None:
    console = open_console(browser, on)
    browser.until(f"{STATUS} == 'live'")
    browser.run(f"""
        window.states = [];
        new MutationObserver(() => states.push({STATUS}))
            .observe(document.querySelector('#status'), {{childList: true}});
    """)
    console.send_signal(signal.SIGSTOP)
    browser.until("states.includes('updates are late')")  # before the page gives up the connection
    console.send_signal(signal.SIGCONT)
    browser.until(f"{STATUS} == 'live'")


def test_the_page_is_not_live_while_only_the_reads_of_locks_fail(
    browser: Browser, on: Commands, first: Client, tmp_path: Path
) -> None:
    refusing = tmp_path / "refusing"
    prelude = f"""
import os, holdfast
from holdfast._commands.console.collector import StatusCollector

async def read_or_refuse(collector, turnstiles, *more, read=StatusCollector._read):
    if turnstiles and os.path.exists({str(refusing)!r}):
        raise holdfast.Unavailable("no permission")
    await read(collector, turnstiles, *more)

StatusCollector._read = read_or_refuse
"""
    with first.lock("report"):
        open_console(browser, on, prelude=prelude)
        wait_for_row(browser, "report", "web-1")
        open_first_lock(browser)
        refusing.touch()
        browser.until(f"{STATUS} == 'the locks cannot be read'")
        browser.until(f"{DETAIL}.includes('Out of date: the locks cannot be read')")
        browser.until("document.querySelector('#status-time').textContent == 'no permission'")
        refusing.unlink()
        browser.until(f"{STATUS} == 'live'")


def test_a_visit_after_a_pause_in_polling_shows_no_former_holder(
    browser: Browser, on: Commands, first: Client, second: Client, tmp_path: Path
) -> None:
    # This console pauses as soon as its last page has closed, and creates a file when it does.
    paused = tmp_path / "paused"
    program = f"""
import pathlib, threading
from holdfast._commands.console import updates

class Active(threading.Event):
    def wait(self):
        if not self.is_set():
            pathlib.Path({str(paused)!r}).touch()
        return super().wait()

def start(hub, start=updates.UpdateHub.start):
    hub.active = Active()
    start(hub)

updates.LINGER_S = 0.0
updates.UpdateHub.start = start
"""
    console = on.start("console", "--listen", ":0", before=(sys.executable, "-c", program + RUN_HOLDFAST))
    assert console.stdout is not None
    url = console.stdout.readline().decode().strip()
    with first.lock("report"):
        browser.go(url)
        wait_for_row(browser, "report", "web-1")
        paused.unlink(missing_ok=True)
        browser.go("about:blank")
        until(paused.exists)
    record_texts = """
        window.texts = [];
        new MutationObserver(() => texts.push(document.querySelector('#list')?.textContent ?? ''))
            .observe(document, {subtree: true, childList: true, characterData: true});
        // Without its list of visible locks, the console corrects nothing before the page has been drawn.
        const send = fetch;
        window.fetch = (path, options) => (path == 'view' ? new Promise(() => {}) : send(path, options));
    """
    browser.call("Page.addScriptToEvaluateOnNewDocument", source=record_texts)
    with second.lock("report"):
        browser.go(url)
        wait_for_row(browser, "report", "web-2")
        assert not browser.run("texts.some(text => text.includes('web-1'))")


def test_a_semaphore_shows_the_weight_of_each_claim(browser: Browser, on: Commands, first: Client) -> None:
    with first.semaphore("gpu", 4, weight=3):
        enter(first, Turnstile("semaphore", "gpu", 4), "web-2", weight=2)
        open_console(browser, on)
        wait_for_row(browser, "gpu", "web-1")
        open_first_lock(browser)
        for text in ("3 of 4 permits", "holds 3 permits", "waits for 2 permits", "Fencing token"):
            assert text in browser.run(DETAIL)


def test_a_read_write_lock_shows_readers_and_writers(
    browser: Browser, on: Commands, first: Client, second: Client
) -> None:
    with first.rwlock("prices").read(), second.rwlock("prices").read():
        enter(first, Turnstile("rwlock", "prices", UNBOUNDED), "web-3", weight=UNBOUNDED)
        open_console(browser, on)
        wait_for_row(browser, "prices", "web-1")
        open_first_lock(browser)
        for text in ("2 readers", "reads", "waits to write"):
            assert text in browser.run(DETAIL)
    browser.until(f"{DETAIL}.includes('1 writer') && {DETAIL}.includes('writes')")


def test_internal_locks_are_neither_listed_nor_counted(browser: Browser, on: Commands, first: Client) -> None:
    enter(first, requests_turnstile(first.session.engine.capabilities, EVICTIONS), "operator")
    enter(first, Turnstile("assign", "orders", 1, announces=True), "assigner")
    enter(first, Turnstile("lock", "holdfast-console/vm:1", 1), "another console")
    detached = first.lock("export", ttl_s=600).acquire().detach()
    with first.attach(detached), first.lock("attached:file"):
        open_console(browser, on)
        wait_for_row(browser, "export", "web-1")
        wait_for_row(browser, "attached:file", "web-1")
        assert len(browser.run(ROWS)) == 2
        assert browser.run("document.querySelector('#figures').textContent").startswith("held2waiting")


def test_the_login_says_where_the_access_token_is_and_shows_no_raw_error(browser: Browser, on: Commands) -> None:
    on.environment["HOLDFAST_CONSOLE_TOKEN"] = "a-secret-of-the-operator"
    console = open_console(browser, on)
    browser.until("document.querySelector('#confirm').open")
    dialog = browser.run("document.querySelector('#confirm').innerText")
    for text in ("Access token", "#token=", "HOLDFAST_CONSOLE_TOKEN"):
        assert text in dialog

    browser.type("pasted\N{HORIZONTAL ELLIPSIS}")  # no HTTP header can contain this character
    browser.press("Enter")
    assert browser.until(PROBLEM).startswith("the access token is missing or wrong")
    assert browser.run("document.activeElement.id") == "token"

    console.kill()
    console.wait()
    browser.press("Enter")
    browser.until(f"{PROBLEM}.startsWith('the console does not answer')")

    browser.run("window.fetch = async () => new Response('<html>Bad Gateway</html>', {status: 502})")  # as a proxy does
    browser.press("Enter")
    browser.until(f"{PROBLEM}.includes('HTTP status 502')")


def test_a_lock_that_is_gone_before_its_first_reading_is_free(browser: Browser, on: Commands) -> None:
    open_console(browser, on)
    browser.until("document.querySelector('#status').textContent == 'live'")
    # The page gets these two updates if a lock is released between the listing and the reading of its holders.
    lock = "{kind: 'lock', name: 'brief', capacity: 1, holders: 0, waiting: 0, claims: [], at: null}"
    browser.run(f"import('./locks.js').then(locks => locks.update({{locks: [{lock}], gone: []}}))")
    wait_for_row(browser, "brief")
    browser.click("#list tbody button")
    browser.until("document.querySelector('#detail-text').textContent == 'Not read yet.'")
    browser.run("import('./locks.js').then(locks => locks.update({locks: [], gone: ['lock:brief']}))")
    browser.until("document.querySelector('#detail-text').textContent == 'Nobody holds or waits for it now.'")
