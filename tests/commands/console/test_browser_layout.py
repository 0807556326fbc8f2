"""The console can be read on a phone and on a laptop, with ordinary names."""

import contextlib
import threading
from pathlib import Path

import pytest

import holdfast
from holdfast.lab.servers.redis import RedisServer
from tests.support.commands import Commands
from tests.support.console import CUT_OFF, ROWS, open_console
from tools.browser import Browser

pytestmark = [pytest.mark.live, pytest.mark.slow]

WIDEST_DURATIONS = r"""
for (const cell of document.querySelectorAll('td.number')) {
  if (/^\d+ s$/.test(cell.textContent)) cell.textContent = '59 min 59 s';
  if (/^≤ /.test(cell.textContent)) cell.textContent = '≤ 59 min 59 s';
  if (cell.textContent == 'none yet') cell.textContent = '59 min 59 s ago';
}"""


def cut_off(browser: Browser, selector: str) -> list[str]:
    # One script does both, so that the page cannot redraw the durations in between.
    return list(browser.run(f"{WIDEST_DURATIONS}; ({CUT_OFF})('{selector}')"))


@pytest.mark.parametrize("width", [390, 1160, 1280])
def test_no_name_duration_event_or_button_is_cut_off(browser: Browser, tmp_path: Path, width: int) -> None:
    browser.resize(width, 800)
    with contextlib.ExitStack() as stack:
        server = stack.enter_context(RedisServer(tmp_path, "--appendonly", "yes"))
        on = stack.enter_context(contextlib.closing(Commands(tmp_path, server.url)))
        workers = [holdfast.connect(server.url, owner=f"billing-worker-{n}:471{n}", patience_s=30) for n in (1, 2)]
        kept: list[object] = []
        for number, worker in enumerate(workers, 1):
            stack.enter_context(worker)
            kept.append(worker.lock(f"billing/export/customer-100{number}").acquire())
            kept.append(worker.semaphore("billing/gpu", 3).acquire())
            kept.append(worker.group("billing/workers").join())
            kept.append(worker.partitions("billing/orders", 12).join(name=f"billing-worker-{number}"))
        leader = workers[0].election("billing/scheduler").campaign()
        candidate = threading.Thread(target=lambda: kept.append(workers[1].election("billing/scheduler").campaign()))
        candidate.start()
        open_console(browser, on, "--changes")
        browser.until(f"document.querySelector('#elections td button') && {ROWS}.join().includes('and 1 more')")
        assert cut_off(browser, "main") == []

        leader.resign()
        candidate.join()
        browser.until("document.querySelector('#events').innerText.includes('billing-worker-2:4712 leads')")
        browser.until("document.querySelector('#failovers summary') !== null")
        browser.click("#failovers summary")
        assert cut_off(browser, "main") == []

        for row in (1, 3):  # a lock and the semaphore
            browser.click(f"#list tr[aria-rowindex='{row + 1}'] button")
            browser.until("document.querySelector('#detail').innerText.includes('Evict…')")
            assert cut_off(browser, "#detail") == []
            browser.press("Escape")
