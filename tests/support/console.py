"""Open `holdfast console` in a browser, and read its page."""

from __future__ import annotations

import subprocess
import sys

from tests.support.commands import Commands
from tools.browser import Browser

ROWS = "[...document.querySelectorAll('#list tbody tr:not([aria-hidden])')].map(row => row.textContent)"
"""JavaScript for the text of each row in the list of locks."""

RUN_HOLDFAST = """
import runpy, sys
del sys.argv[1 : sys.argv.index("console")]
runpy.run_module("holdfast", run_name="__main__")
"""


def open_console(browser: Browser, on: Commands, *options: str, prelude: str = "") -> subprocess.Popen[bytes]:
    """Start a console on a free port, open the address that it prints, and return its process.

    ``prelude`` is Python code that this process runs first.
    """
    before = (sys.executable, "-c", prelude + RUN_HOLDFAST) if prelude else ()
    console = on.start("console", "--listen", ":0", *options, before=before)
    assert console.stdout is not None
    browser.go(console.stdout.readline().decode().strip())
    return console
