"""Progress, as a bar on the terminal or as lines."""

from __future__ import annotations  # noqa: TID253

import contextlib
import os
import stat
import sys
import threading
import time
from collections.abc import Callable, Generator
from typing import TYPE_CHECKING

from ..._util.clock import monotonic
from ..processes.questions import is_terminal_asking
from .output import literal_console, say
from .streams import can_overwrite

if TYPE_CHECKING:
    from rich.progress import Progress

REDRAW_S = 0.25

PROGRESS_S = 1.0
"""The least time between two lines on progress."""

PIPE_S = 0.01
"""How long the reader of a pipe, such as ``tee``, gets to print before the bar returns."""


def progress_lines(first_at: float = 0.0) -> Callable[[str], None]:
    """Return a `say` that drops the lines before the monotonic time ``first_at``, and those that follow too soon."""

    def say_progress(line: str) -> None:
        nonlocal first_at
        if monotonic() > first_at:
            first_at = monotonic() + PROGRESS_S
            say(line)

    return say_progress


@contextlib.contextmanager
def progress_bar(description: str, total: int | None = None, *, redraws: bool = True) -> Generator[Progress | None]:
    """Show a progress bar during the block. Yield None if stderr cannot overwrite a line."""
    if not can_overwrite(sys.stderr):
        yield None
        return
    from rich import progress

    times = (progress.TimeElapsedColumn(), progress.TextColumn("left:"), progress.TimeRemainingColumn())
    text = progress.TextColumn("{task.description}", markup=False)  # a column ignores the console's settings
    columns = (progress.BarColumn(), progress.MofNCompleteColumn(), text, *times)
    console = literal_console(stderr=True)
    with progress.Progress(
        *columns, console=console, transient=True, auto_refresh=redraws, refresh_per_second=1 / REDRAW_S
    ) as bar:
        bar.add_task(description, total=total)
        yield bar


class BarKeeper:
    """Redraws a bar until `close`, but never in the middle of other output or over a command's question."""

    def __init__(self, bar: Progress) -> None:
        self._bar = bar
        self._lock = threading.Lock()
        self._erased = threading.Event()
        self._is_closed = self._was_asking = False
        self._look_at = 0.0
        threading.Thread(target=self._redraw, name="holdfast-bar", daemon=True).start()

    @contextlib.contextmanager
    def aside(self, target: int) -> Generator[None]:
        """Erase the bar while the block writes to the descriptor ``target``, unless that is a file."""
        if stat.S_ISREG(os.fstat(target).st_mode):
            yield
            return
        with self._lock:
            if self._is_asking():
                yield
                return
            os.write(2, b"\r\033[2K")
            yield
            if os.isatty(target):
                self._bar.refresh()
            else:
                self._erased.set()

    def _redraw(self) -> None:
        while not self._is_closed:
            if self._erased.wait(REDRAW_S):
                time.sleep(PIPE_S)
            with self._lock:
                self._erased.clear()
                if not self._is_closed and not self._is_asking():
                    self._bar.refresh()

    def _is_asking(self) -> bool:
        # A look is slow with many commands. So its answer is kept for ten times as long as it took, up to a redraw.
        began = monotonic()
        if began >= self._look_at:
            self._was_asking = is_terminal_asking()
            self._look_at = began + min(REDRAW_S, 10 * (monotonic() - began))
        return self._was_asking

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
        self._erased.set()
