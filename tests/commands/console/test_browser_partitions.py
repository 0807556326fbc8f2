"""What the console's page and `holdfast status` say about a set of partitions, on a real Redis."""

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

import pytest

import holdfast
from holdfast.core.partitions.saves import SaveReporter
from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis import RedisServer
from tests.support.commands import Commands
from tests.support.console import open_console
from tools.browser import Browser

pytestmark = [pytest.mark.live, pytest.mark.slow]

SECTION = "document.querySelector('#partitions').innerText"


@pytest.fixture
def server(tmp_path: Path) -> Iterator[RedisServer]:
    with RedisServer(tmp_path) as started:
        yield started


@pytest.fixture
def on(tmp_path: Path, server: RedisServer) -> Iterator[Commands]:
    with contextlib.closing(Commands(tmp_path, server.url)) as commands:
        yield commands


def sees(browser: Browser, text: str) -> None:
    browser.until(f"{SECTION}.includes({json.dumps(text)})")


def sees_row(browser: Browser, pattern: str) -> None:
    """Wait for a row whose cells, joined by semicolons, match ``pattern``."""
    rows = "[...document.querySelectorAll('#partitions tbody tr')]"
    cells = "[...row.cells].map(cell => cell.textContent).join(';')"
    browser.until(f"{rows}.some(row => new RegExp({json.dumps(f'^{pattern}$')}).test({cells}))")


def test_members_show_their_partitions_and_saves(
    browser: Browser, server: RedisServer, on: Commands, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def publish_nothing(reporter: SaveReporter) -> None:
        """Behave as a member of an earlier release."""

    with holdfast.connect(server.url) as hf:
        busy = hf.partitions("orders", 4).join(name="busy")
        hf.partitions("mail", 1).join(name="idle")
        monkeypatch.setattr(SaveReporter, "run", publish_nothing)
        hf.partitions("logs", 2).join(name="older")
        eventually(lambda: len(busy.owned) == 4)
        busy.owned[0].save(b"1")
        busy.owned[0].report_load(12.5)
        released = busy.owned[2]
        released.release()
        with pytest.raises(holdfast.LeaseLost):
            released.save(b"1")
        open_console(browser, on)
        sees_row(browser, r"busy;0.1, 3;12\.5;\d+ s ago;1")
        sees_row(browser, "idle;0;.;none yet;0")
        sees_row(browser, "older;0.1;.;unknown;unknown")
        assert browser.run("[...document.querySelectorAll('.work .warn')].map(cell => cell.textContent)") == ["1"]

        lines = on.run("status").out.splitlines()
        assert any("busy" in line and " ago " in line for line in lines)
        assert any("idle" in line and "none yet" in line for line in lines)
        assert any("older" in line and "unknown" in line for line in lines)

        browser.run("document.querySelector('#filter').focus()")
        browser.type("Orders")
        browser.until(f"{SECTION}.includes('orders') && !{SECTION}.includes('mail')")


def test_a_member_that_is_waited_for_is_away(browser: Browser, server: RedisServer, on: Commands) -> None:
    with holdfast.connect(server.url) as hf:
        hf.partitions("orders", 4).join(name="stays")
        restarting = hf.partitions("orders", 4).join(name="restarts", grace_s=600)
        open_console(browser, on)
        sees_row(browser, "restarts;alive;2;2")
        restarting.leave()
        sees_row(browser, "restarts;away;0;2")


def test_the_section_stays_when_the_last_member_dies(browser: Browser, server: RedisServer, on: Commands) -> None:
    with holdfast.connect(server.url) as hf:
        hf.partitions("orders", 12, ttl_s=3).join(name="last")
        open_console(browser, on)
        sees(browser, "all owned")
        hf.session.abandon("it was killed")
        sees_row(browser, "last;gone;0;12")
        # The listing that finds this lock no longer finds the set.
        with holdfast.connect(server.url) as other, other.lock("later"):
            browser.until("document.querySelector('#list').innerText.includes('later')")
            seen = browser.run("document.querySelector('#status-time').textContent")
            browser.until(f"document.querySelector('#status-time').textContent != {json.dumps(seen)}")
        assert "0 of 12 owned" in browser.run(SECTION)
        assert not browser.run("document.querySelector('.work').checkVisibility()")  # it would have no rows


def test_partitions_that_are_held_back_are_not_owned(browser: Browser, server: RedisServer, on: Commands) -> None:
    with holdfast.connect(server.url) as hf:
        share = hf.partitions("orders", 4, ttl_s=15).join(name="worker")
        open_console(browser, on)
        sees(browser, "all owned")
        server.restart()
        eventually(lambda: not share.owned)
        sees_row(browser, "worker;;.;none yet;0")
        sees(browser, "0 of 4 owned, 4 may be held back")
        assert "orders: 0 of 4 owned, 4 may be held back" in on.run("status").out
        assert on.run("evict", "--pause").code == 0
        sees(browser, "all owned")


def test_partitions_that_are_given_during_a_longer_delay_are_owned(server: RedisServer, on: Commands) -> None:
    def status() -> dict:
        return json.loads(on.run("status", "--json").out)

    with holdfast.connect(server.url) as hf:
        share = hf.partitions("orders", 4, ttl_s=2).join()
        eventually(lambda: len(share.owned) == 4)
        first = share.owned[0]
        server.restart()
        eventually(lambda: not first.is_held and len(share.owned) == 4)
        eventually(lambda: status()["partitions"][0]["unowned"] == [])
        assert status()["pause"] is not None
