"""A page shows how far the drain of a store's node has come."""

import contextlib
from pathlib import Path

import pytest

from holdfast.lab.servers.redis import RedisServer
from tests.commands.console.test_browser_actions import BUTTONS, NOTICES, click, reload
from tests.support.commands import Commands
from tests.support.console import open_console
from tools.browser import Browser

pytestmark = [pytest.mark.live, pytest.mark.slow]

GATED_DRAINS = """
import pathlib, time
from holdfast._commands.console.stores import StoreOverview

def apply_behind_gate(overview, name, planned, on_progress, apply=StoreOverview.apply):
    def report_and_wait(progress):
        on_progress(progress)
        while pathlib.Path("gate").exists():
            time.sleep(0.05)

    apply(overview, name, planned, report_and_wait)

StoreOverview.apply = apply_behind_gate
"""
"""Stops a drain after its first report of progress, until the gate opens."""


def test_a_drain_shows_its_progress_also_after_a_reload(browser: Browser, sqlite_url: str, tmp_path: Path) -> None:
    progress = rf"/draining r0 of the store sessions: \d+ of \d+ partitions moved/.test({NOTICES})"
    with contextlib.ExitStack() as stack:
        options = []
        for number in range(4):
            (folder := tmp_path / f"r{number}").mkdir()
            options.append(f"--node=r{number}={stack.enter_context(RedisServer(folder, '--appendonly', 'yes')).url}")
        on = stack.enter_context(contextlib.closing(Commands(tmp_path, sqlite_url)))
        assert on.run("store", "create", "sessions", "--partitions", "16", *options).code == 0
        open_console(browser, on, "--changes", "--store", "sessions", prelude=GATED_DRAINS)
        click(browser, "#stores td button")
        browser.click("#proceed")
        browser.until(f"{BUTTONS}.includes('Drain')")
        browser.click("#proceed")
        browser.until(progress)
        reload(browser)
        browser.until(progress)
        on.open_gate()
        browser.until(f"{NOTICES}.includes('drained r0 of the store sessions')")
