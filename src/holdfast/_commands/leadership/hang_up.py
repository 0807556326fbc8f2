"""Tells the SIGHUP of a terminal that closes from the SIGHUP that asks for a reload.

Python's handlers do not learn who sent a signal. So a SIGHUP counts as a hang-up if this process loses its terminal at
about the same time. The loss alone is no hang-up: a job that its shell leaves behind gets no SIGHUP, and must go on.
"""

import contextlib
import errno
import math
import os
import signal
import threading
from collections.abc import Generator

from ..._util.clock import monotonic
from ..processes.signals import terminal_group

LOOK_S = 0.25
"""The pause between two looks at the terminal."""

BEFORE_S = 3.0
"""How early a hang-up's SIGHUP may come. Many terminals signal their shell first, and close when it has ended."""

AFTER_S = 3.0
"""How late a hang-up's SIGHUP may come. A shell passes it on, or the kernel sends it when the shell has ended."""


class HangUpWatch:
    """The times of the last SIGHUP and of the terminal's end."""

    def __init__(self) -> None:
        self._had_terminal = False
        self._closed_at: float | None = None
        self._signalled_at = -math.inf
        self._was_signalled_before_close = False

    @contextlib.contextmanager
    def watching(self) -> Generator[None]:
        """Watch the terminal in this block, if there is one and SIGHUP is handled, as it is not under nohup."""
        self._had_terminal = terminal_group() is not None
        if not self._had_terminal or not callable(signal.getsignal(signal.SIGHUP)):
            yield
            return
        done = threading.Event()
        thread = threading.Thread(target=self._watch, args=(done,), name="holdfast-terminal", daemon=True)
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()

    def note_signal(self) -> None:
        """Record a SIGHUP. If the terminal closes soon, the main thread gets the signal again."""
        self._signalled_at = monotonic()

    def has_just_closed(self) -> bool:
        """Return whether the terminal has closed so recently that a SIGHUP is its doing."""
        if self._closed_at is not None:
            return self._was_signalled_before_close or monotonic() - self._closed_at < AFTER_S
        return self._had_terminal and _has_no_terminal()

    def _watch(self, done: threading.Event) -> None:
        open_at = monotonic()
        while not _has_no_terminal():
            open_at = monotonic()
            if done.wait(LOOK_S):
                return
        self._closed_at = monotonic()
        # This counts from the last look, because this thread may have waited long for a processor since.
        if self._signalled_at > open_at - BEFORE_S:
            self._was_signalled_before_close = True
            signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGHUP)


def _has_no_terminal() -> bool:
    """Return whether this process certainly has no terminal. A lack of file descriptors proves nothing."""
    try:
        # Without O_NONBLOCK, the call can wait for the carrier of a line that has hung up.
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NOCTTY | os.O_NONBLOCK))
    except OSError as error:
        return error.errno in (errno.ENXIO, errno.EIO)
    return False
