"""Open `holdfast console` in a browser, and read its page."""

import subprocess
import sys

from tests.support.commands import Commands
from tools.browser import Browser

ROWS = "[...document.querySelectorAll('#list tbody tr:not([aria-hidden])')].map(row => row.textContent)"
"""JavaScript for the text of each row in the list of locks."""

CUT_OFF = """(selector) => {
  const cut = [], texts = document.createTreeWalker(document.querySelector(selector), NodeFilter.SHOW_TEXT);
  while (texts.nextNode()) {
    const text = texts.currentNode, range = new Range();
    if (!text.data.trim() || text.parentElement.closest('.unseen')) continue;
    if (!text.parentElement.checkVisibility({ visibilityProperty: true })) continue;
    range.selectNode(text);
    const box = range.getBoundingClientRect();
    let is_cut = box.left < 0 || box.right > innerWidth;
    for (let around = text.parentElement; around; around = around.parentElement) {
      const { overflowX, overflowY } = getComputedStyle(around), frame = around.getBoundingClientRect();
      is_cut ||= overflowX != 'visible' && (box.left < frame.left - 1 || box.right > frame.right + 1);
      is_cut ||= overflowY == 'hidden' && box.bottom > frame.bottom + 3;
    }
    if (is_cut) cut.push(text.data);
  }
  return cut;
}"""
"""A JavaScript function that returns the texts in an element that are clipped, or need scrolling sideways."""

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
