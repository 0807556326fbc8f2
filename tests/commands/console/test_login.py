"""Logging in to the console in a real browser, and where its token may appear."""

import contextlib
import stat
import subprocess
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from holdfast._commands.console.serve import TOKEN
from holdfast.lab.servers import eventually
from tests.support.commands import Commands
from tools.browser import Browser

pytestmark = [pytest.mark.live, pytest.mark.slow]

IS_LIVE = "document.querySelector('#status')?.textContent == 'live' && !document.querySelector('#confirm').open"
ASKS_FOR_TOKEN = "document.querySelector('#confirm')?.open"


@pytest.fixture
def desktop(tmp_path: Path) -> Iterator[Commands]:
    """Run commands on a desktop whose browser only writes its arguments to the file ``opened``."""
    program = tmp_path / "browser"
    program.write_text('#!/bin/sh\necho "$@" > opening && mv opening opened\n')
    program.chmod(0o700)
    with contextlib.closing(Commands(tmp_path, f"sqlite:///{tmp_path / 'locks.db'}")) as commands:
        commands.environment.pop(TOKEN, None)
        commands.environment.update(DISPLAY=":none", BROWSER=str(program))
        yield commands


def start_console(desktop: Commands, *options: str) -> tuple[subprocess.Popen[bytes], str]:
    console = desktop.start("console", "--listen", "127.0.0.1:0", *options)
    assert console.stdout is not None
    return console, console.stdout.readline().decode().strip()


def browser_arguments(desktop: Commands) -> str:
    opened = desktop.folder / "opened"
    eventually(opened.exists)
    return opened.read_text().strip()


def test_the_printed_address_logs_in_and_its_token_leaves_the_address_bar(desktop: Commands, browser: Browser) -> None:
    _, printed = start_console(desktop, "--no-browser")
    address, token = printed.split("#token=")
    browser.go(printed)
    browser.until(IS_LIVE)
    assert browser.run("location.href") == address
    assert not any(token in entry["url"] for entry in browser.call("Page.getNavigationHistory")["entries"])
    assert not any(token in url for url in browser.requested)
    assert browser.complaints == []

    browser.run("document.querySelector('#status').textContent = 'reloading'")
    browser.call("Page.reload")
    browser.until(IS_LIVE)


def test_the_printed_address_logs_in_a_tab_that_asks_for_the_token(desktop: Commands, browser: Browser) -> None:
    _, printed = start_console(desktop, "--no-browser")
    address, _ = printed.split("#token=")
    browser.go(f"{address}#token=of-an-earlier-console")
    browser.until(ASKS_FOR_TOKEN)
    assert browser.run("document.querySelector('#engine').textContent") == ""
    browser.go(printed)
    browser.until(IS_LIVE)
    assert browser.run("location.href") == address


def test_the_browser_is_logged_in_without_a_token_on_its_command_line(desktop: Commands, browser: Browser) -> None:
    console, printed = start_console(desktop)
    address, token = printed.split("#token=")
    arguments = browser_arguments(desktop)
    assert token not in arguments
    folder = Path(urlsplit(arguments).path).parent
    assert stat.S_IMODE(folder.stat().st_mode) == 0o700
    browser.go(arguments)
    browser.until(IS_LIVE)
    assert browser.run("location.href") == address

    console.terminate()
    desktop.ended(console)
    assert not folder.exists()


def test_a_token_from_the_environment_is_neither_printed_nor_given_to_the_browser(desktop: Commands) -> None:
    secret = desktop.environment[TOKEN] = "0123456789abcdef"
    console, printed = start_console(desktop, "--changes")
    assert browser_arguments(desktop) == printed
    console.terminate()
    ended = desktop.ended(console)
    assert secret not in printed + ended.out + ended.err


def test_a_token_may_be_pasted_with_spaces_around_it(desktop: Commands, browser: Browser) -> None:
    _, printed = start_console(desktop, "--no-browser")
    address, token = printed.split("#token=")
    browser.go(address)
    browser.until(ASKS_FOR_TOKEN)
    browser.type(f"  {token} \N{NO-BREAK SPACE}")
    browser.press("Enter")
    browser.until(IS_LIVE)
