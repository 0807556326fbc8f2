"""Handles POSIX signals for `holdfast lead`. It also lets the main thread sleep in such a
way that a signal wakes it.
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
from collections.abc import Callable, Generator, Sequence

from ..clock import monotonic
from ..processes.signals import handling, signals_named

STOPPING = signals_named("SIGTERM", "SIGINT", "SIGQUIT")
FORWARDED = signals_named("SIGHUP", "SIGUSR1", "SIGUSR2")
CHILD_ENDED = signals_named("SIGCHLD")

LONGEST_S = 3600.0


class StopRequested(BaseException):
    """Raised when a signal stops this process while it waits to become the leader."""


class SignalHandler:
    """The POSIX signal handling of `holdfast lead`.

    The main thread sleeps in `wait` until a signal arrives or another thread calls `wake`.
    """

    def __init__(self) -> None:
        self.stopped_by: int | None = None
        self.forward: Callable[[int], object] | None = None
        """Called with each SIGHUP, SIGUSR1 and SIGUSR2, if it is set."""

        self._interruptible = False
        self._reader = self._writer = -1

    @contextlib.contextmanager
    def handled(self) -> Generator[None]:
        """Install this object's handlers for POSIX signals, such as SIGTERM, for the duration of the ``with`` block."""
        self._reader, self._writer = os.pipe()
        for end in (self._reader, self._writer):
            os.set_blocking(end, False)
        try:
            with handling((*STOPPING, *FORWARDED, *CHILD_ENDED), self._handle):
                yield
        finally:
            os.close(self._reader)
            os.close(self._writer)
            self._reader = self._writer = -1

    @contextlib.contextmanager
    def interrupting(self) -> Generator[None]:
        """Return a context manager whose ``with`` block is interrupted by `StopRequested` as soon as a signal
        asks this process to stop.
        """
        try:
            self._interruptible = True
            self.raise_if_stopped()
            yield
        finally:
            self._interruptible = False

    def raise_if_stopped(self) -> None:
        if self.stopped_by is not None:
            raise StopRequested

    @property
    def stopping(self) -> str:
        """A message such as "received SIGTERM" if a signal has told this process to stop.
        Otherwise an empty string.
        """
        return "" if self.stopped_by is None else f"received {name_of(self.stopped_by)}"

    def wait(self, until: float, files: Sequence[int] = ()) -> None:
        """Sleep until the monotonic time ``until``. Return early if a POSIX signal arrives, `wake` is called, or one of
        the file descriptors in ``files`` becomes readable.
        """
        left_s = min(max(0.0, until - monotonic()), LONGEST_S)
        ready, _, _ = select.select([self._reader, *files], [], [], left_s)
        if self._reader in ready:
            with contextlib.suppress(BlockingIOError):
                os.read(self._reader, 4096)

    def wake(self) -> None:
        """End the sleep in `wait`. May be called from any thread."""
        with contextlib.suppress(OSError):
            # Errors can be ignored: if the wake-up pipe is full or closed, `wait` returns at once anyway.
            os.write(self._writer, b"!")

    def _handle(self, signum: int, frame: object) -> None:
        self.wake()
        if signum in STOPPING:
            self.stopped_by = self.stopped_by or signum
            if self._interruptible:
                # Raise `StopRequested` only for the first signal, so that a second one cannot interrupt the clean-up.
                self._interruptible = False
                raise StopRequested
        elif signum in FORWARDED and self.forward is not None:
            self.forward(signum)


def name_of(signum: int) -> str:
    """Return the name of a signal, such as SIGTERM."""
    try:
        return signal.Signals(signum).name
    except ValueError:  # a real-time signal has no name
        return f"signal {signum}"
