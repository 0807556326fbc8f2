"""The console stays readable with the names of pods, many members and events, and times of earlier days."""

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

import pytest

import holdfast
from holdfast.lab.servers.redis import RedisServer
from tests.support.commands import Commands
from tests.support.console import CUT_OFF, ROWS, open_console
from tools.browser import Browser

pytestmark = [pytest.mark.live, pytest.mark.slow]

POD = "payments-reconciliation-and-settlement-worker-for-card-issuers-in-europe-west-7d9f8c6b5d-x2k4"
EXPORT = "billing/export/customer-8c1f6f0e-5d3a-4a8e-91aa-0b7e2c44f10a/order-0b7e2c44-91aa-4f10-8c1f-5d3a4a8e6f0e/part-"

OVERLAPPING_TIMES = """[...document.querySelectorAll('summary > time, #events time')].filter((time) => {
  const range = new Range();
  range.selectNodeContents(time);
  const text = range.getBoundingClientRect(), next = time.nextElementSibling.getBoundingClientRect();
  return text.right > next.left && text.bottom > next.top + 3;
}).map((time) => time.textContent)"""

A_DAY_PASSES = """{
  const read_clock = Date.now;
  Date.now = () => read_clock() + (new Error().stack.includes('set_clock') ? 0 : 86_400_000);
}"""
"""JavaScript that moves the page's clock a day on. `set_clock` would correct that, so it still gets the true time."""


@pytest.fixture
def url(tmp_path: Path) -> Iterator[str]:
    with RedisServer(tmp_path) as server:
        yield server.url


@pytest.fixture
def on(tmp_path: Path, url: str) -> Iterator[Commands]:
    with contextlib.closing(Commands(tmp_path, url)) as commands:
        yield commands


def picture_of(browser: Browser, selector: str) -> str:
    box = browser.run(f"document.querySelector({json.dumps(selector)}).getBoundingClientRect().toJSON()")
    clip = {side: round(box[side]) for side in ("x", "y", "width", "height")}
    return str(browser.call("Page.captureScreenshot", clip={**clip, "scale": 1})["data"])


def resize(browser: Browser, width: int) -> None:
    browser.resize(width, 800)
    browser.run("new Promise((go) => requestAnimationFrame(() => requestAnimationFrame(() => setTimeout(go))))")


def test_names_and_owners_that_differ_only_at_their_end_look_different(
    browser: Browser, url: str, on: Commands
) -> None:
    with contextlib.ExitStack() as stack:
        pods = {end: stack.enter_context(holdfast.connect(url, owner=f"{POD}{end}:7")) for end in "ab"}
        other = stack.enter_context(holdfast.connect(url))
        for end, pod in pods.items():
            pod.lock(f"{EXPORT}{end}").acquire()
            pod.semaphore(f"gpu-{end}", 2).acquire()
            other.semaphore(f"gpu-{end}", 2).acquire()
        for number in range(40):
            other.lock(f"stock:{number}").acquire()
        open_console(browser, on)
        browser.until(f"{ROWS}.filter(row => row.includes('{POD}')).length == 4")
        browser.until("document.querySelector('#count').textContent == '44'")
        assert browser.run("document.querySelector('#list').offsetWidth > innerWidth * 2 / 3")  # nothing is beside it
        for width in (1280, 390):
            resize(browser, width)
            for cell, rows in ((".name", (2, 3)), (".who", (2, 3)), (".who", (4, 5))):
                pictures = {picture_of(browser, f"#list [aria-rowindex='{row}'] {cell}") for row in rows}
                assert len(pictures) == 2, f"{cell} of the rows {rows} at {width} px"

        # A short list has room for whole names.
        browser.run("document.querySelector('#filter').focus()")
        browser.type("payments")
        browser.until(f"{ROWS}.length == 4")
        for width in (1280, 390):
            resize(browser, width)
            assert browser.run(f"({CUT_OFF})('#list')") == []


def test_no_member_is_hidden_in_a_box_that_scrolls(browser: Browser, url: str, on: Commands) -> None:
    with holdfast.connect(url) as hf:
        for end in "abcdefghij":
            hf.partitions("orders", 12).join(name=f"{POD}{end}")
        open_console(browser, on)
        browser.until("document.querySelectorAll('.work tbody tr').length == 10")
        for width in (1280, 390):
            resize(browser, width)
            boxes = "[...document.querySelectorAll('#partitions div')]"
            assert browser.run(f"{boxes}.filter(box => box.scrollHeight > box.clientHeight + 3).length") == 0


def test_more_than_eight_events_are_shown_also_after_a_reload(browser: Browser, url: str, on: Commands) -> None:
    has_all = "new Set(document.querySelector('#events')?.innerText.match(/worker-\\d+/g)).size == 12"
    with contextlib.ExitStack() as stack:
        stack.enter_context(holdfast.connect(url, owner="first")).group("workers").join()
        open_console(browser, on)
        browser.until("!document.querySelector('#groups').hidden")
        for number in range(12):
            stack.enter_context(holdfast.connect(url, owner=f"worker-{number}")).group("workers").join()
        browser.until(has_all)
        browser.run("document.querySelector('#events ol').replaceChildren()")
        browser.call("Page.reload")
        browser.until(has_all)


def test_times_of_an_earlier_day_get_a_date_that_covers_no_name(browser: Browser, url: str, on: Commands) -> None:
    with holdfast.connect(url, owner="first") as first, holdfast.connect(url, owner="second") as second:
        leader = first.election("scheduler").campaign()
        open_console(browser, on)
        browser.until("!document.querySelector('#elections').hidden")
        leader.resign()
        second.election("scheduler").campaign()
        browser.until("document.querySelector('#failovers summary') && document.querySelector('#events b') !== null")
        browser.run(A_DAY_PASSES)
        times = "['summary > time', '#events time'].map(selector => document.querySelector(selector).textContent)"
        browser.until(f"{times}.every(time => /^\\d+ [A-Z]/.test(time))")
        for width in (1280, 390):
            resize(browser, width)
            assert browser.run(OVERLAPPING_TIMES) == []
