"""The keyboard's focus in the console stays with its election, lock or holder, and can be seen."""

import contextlib
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

import holdfast
from holdfast.lab.servers.redis import RedisServer
from tests.support.commands import Commands
from tests.support.console import ROWS, open_console
from tools.browser import Browser

pytestmark = [pytest.mark.live, pytest.mark.slow]

FOCUSED_ROW = "(document.activeElement.closest('tr')?.textContent ?? '')"

RING_IS_WHOLE = """(() => {
  const focused = document.activeElement, style = getComputedStyle(focused), box = focused.getBoundingClientRect();
  const reach = parseFloat(style.outlineWidth) + parseFloat(style.outlineOffset) - 0.5;
  for (let around = focused.parentElement; around; around = around.parentElement) {
    if (getComputedStyle(around).overflow == 'visible') continue;
    const frame = around.getBoundingClientRect();
    const room = [box.left - frame.left, frame.right - box.right, box.top - frame.top, frame.bottom - box.bottom];
    if (Math.min(...room) < reach) return false;
  }
  return style.outlineStyle != 'none';
})()"""


@pytest.fixture
def url(tmp_path: Path) -> Iterator[str]:
    with RedisServer(tmp_path) as server:
        yield server.url


@pytest.fixture
def on(tmp_path: Path, url: str) -> Iterator[Commands]:
    with contextlib.closing(Commands(tmp_path, url)) as commands:
        yield commands


@contextlib.contextmanager
def standing_by(url: str, election: str) -> Iterator[None]:
    """Keep a candidate in an election that has a leader."""

    def campaign() -> None:
        with contextlib.suppress(holdfast.HoldfastError):  # raised when its client is closed
            client.election(election).campaign()

    candidate = threading.Thread(target=campaign)
    with holdfast.connect(url, owner="standby") as client:
        candidate.start()
        yield
    candidate.join()


def test_the_focus_stays_with_its_election(browser: Browser, url: str, on: Commands) -> None:
    buttons = "document.querySelectorAll('#elections button').length"
    with holdfast.connect(url) as hf:
        hf.election("backup").campaign()
        hf.election("mail").campaign()
        open_console(browser, on, "--changes")
        with standing_by(url, "mail"):
            browser.until(f"{buttons} == 1")
            browser.tab_to("#elections button")
            with standing_by(url, "backup"):
                browser.until(f"{buttons} == 2")
                assert browser.run("document.activeElement.ariaLabel") == "Hand over mail"
                browser.press("Enter")
                browser.until("document.querySelector('#confirm').open")
            browser.until(f"{buttons} == 1")
            browser.press("Escape")
            browser.until("document.activeElement.ariaLabel == 'Hand over mail'")
        browser.until(f"{buttons} == 0")
        assert browser.run(FOCUSED_ROW).startswith("mail")
        with standing_by(url, "mail"):
            browser.until("document.activeElement.ariaLabel == 'Hand over mail'")


def test_the_focus_stays_with_its_lock_when_more_than_a_screenful_of_rows_come(
    browser: Browser, url: str, on: Commands
) -> None:
    with holdfast.connect(url) as hf, hf.lock("stock"):
        open_console(browser, on)
        browser.until(f"{ROWS}.length == 1")
        browser.tab_to("#list tbody button")
        with contextlib.ExitStack() as stack:
            for number in range(60):
                stack.enter_context(hf.lock(f"invoice:{number}"))
            browser.until("document.querySelector('#count').textContent == '61'")
            assert "stock" in browser.run(FOCUSED_ROW)
            assert browser.run(RING_IS_WHOLE)


def test_the_focus_stays_with_its_holder_and_never_passes_to_another(browser: Browser, url: str, on: Commands) -> None:
    buttons = "document.querySelectorAll('#detail td button').length"
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(holdfast.connect(url, owner=owner)) for owner in ("a", "b", "c")]
        leases = [client.semaphore("gpu", 3).acquire() for client in clients]
        open_console(browser, on, "--changes")
        browser.until(f"{ROWS}.length == 1")
        browser.click("#list tbody button")
        browser.until(f"{buttons} == 3")
        browser.tab_to("[aria-label='Evict b']")
        leases[0].release()
        browser.until(f"{buttons} == 2")
        assert browser.run("document.activeElement.ariaLabel") == "Evict b"
        leases[1].release()
        browser.until(f"{buttons} == 1")
        assert browser.run(FOCUSED_ROW) == ""


def test_the_ring_of_the_focus_is_not_clipped(browser: Browser, url: str, on: Commands) -> None:
    with holdfast.connect(url) as hf, hf.lock("stock"):
        hf.election("mail").campaign().resign()
        hf.election("mail").campaign()
        with standing_by(url, "mail"):
            open_console(browser, on, "--changes")
            browser.until(f"{ROWS}.length && document.querySelector('#elections button') !== null")
            browser.until("document.querySelector('summary') !== null")
            for width in (1280, 390):
                browser.resize(width, 800)
                for selector in ("#list thead button", "#elections button", "summary", "#list tbody button"):
                    browser.tab_to(selector)
                    assert browser.run(RING_IS_WHOLE), f"{selector} at {width} px"
                browser.press("Enter")
                browser.tab_to("#detail td button")
                assert browser.run(RING_IS_WHOLE), f"the dialog at {width} px"
                browser.press("Escape")
