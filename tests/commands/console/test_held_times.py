"""A holder's time is shown as a bound if it may include the holder's wait."""

import contextlib
from pathlib import Path

import pytest

import holdfast
from holdfast._runtime.threads import drive
from holdfast.lab.servers import eventually
from holdfast.lab.servers.zookeeper import ZooKeeperServer
from holdfast.model import Claim, Turnstile
from tests.commands.console.test_browser_layout import cut_off
from tests.support.commands import Commands
from tests.support.console import ROWS, open_console
from tools.browser import Browser

pytestmark = [pytest.mark.live, pytest.mark.slow]


def test_a_holder_that_has_not_reported_its_wait_has_held_for_at_most_its_age(browser: Browser, tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        server = stack.enter_context(ZooKeeperServer(tmp_path))
        on = stack.enter_context(contextlib.closing(Commands(tmp_path, server.url)))
        hf = stack.enter_context(holdfast.connect(server.url, patience_s=30))
        with hf.lock("paused"), hf.lock("reported"):
            # Nobody acts for this claim, as if its process were paused.
            claim = Claim("silent", 1, 30.0, hf.session.runtime.inbox, "web-2:4712")
            drive(hf.session.call(hf.session.engine.enter(Turnstile("lock", "paused", 1), claim, False)))
            on.start("run", "reported", "--", "sh", "-c", "while [ -e gate ]; do sleep 0.1; done")
            eventually(lambda: any(waiter.waited_s > 2 for waiter in hf.lock("reported").waiters()))
        eventually(lambda: on.look("reported").admitted[0].waited_s)

        bounds = {lock["name"]: lock["claims"][0]["held_is_bound"] for lock in on.status()}
        assert bounds == {"paused": True, "reported": False}
        assert "at most" in on.run("status", "paused").out
        assert "at most" not in on.run("status", "reported").out

        open_console(browser, on, "--changes")
        browser.until(f"/paused.*≤.*reported.* s$/.test({ROWS}.join())")
        assert "≤" not in browser.run(ROWS)[1]
        for width in (390, 1280):
            browser.resize(width, 800)
            assert cut_off(browser, "#list") == []
            browser.click("#list tbody button")
            browser.until("document.querySelector('#detail').innerText.includes('≤')")
            assert cut_off(browser, "#detail") == []
            browser.press("Escape")
