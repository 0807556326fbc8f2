"""Open `holdfast console` in a browser, and read its page."""

from __future__ import annotations

import subprocess

from tests.support.commands import Commands
from tools.browser import Browser

ROWS = "[...document.querySelectorAll('#list tbody tr:not([aria-hidden])')].map(row => row.textContent)"
"""JavaScript for the text of each row in the list of locks."""


def open_console(browser: Browser, on: Commands, *options: str) -> subprocess.Popen[bytes]:
    """Start a console on a free port, open the address that it prints, and return its process."""
    console = on.start("console", "--listen", ":0", *options)
    assert console.stdout is not None
    browser.go(console.stdout.readline().decode().strip())
    return console
