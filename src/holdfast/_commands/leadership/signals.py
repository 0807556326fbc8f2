"""The signal handlers of `holdfast lead`, and a sleep that they end."""

import contextlib
import os
import select
import signal
from collections.abc import Callable, Generator, Sequence

from ..._util.clock import monotonic
from ..processes.signals import handling, signals_named
from .hang_up import HangUpWatch

STOPPING = signals_named("SIGTERM", "SIGINT", "SIGQUIT")
FORWARDED = signals_named("SIGHUP", "SIGUSR1", "SIGUSR2")
CHILD_ENDED = signals_named("SIGCHLD")

LONGEST_S = 3600.0
"""The longest single sleep, since `select` refuses an infinite timeout."""


class StopRequested(BaseException):
    """Raised when a signal stops this process while it waits to become the leader."""


class SignalHandler:
    """The signals to `lead`. The main thread sleeps in `wait` until one arrives or another thread calls `wake`."""

    def __init__(self) -> None:
        self.stopped_by: int | None = None
        self.forward: Callable[[int], object] | None = None
        """Called with each SIGUSR1 and SIGUSR2, and each SIGHUP that is no hang-up, if it is set."""

        self._interruptible = False
        self._reader = self._writer = -1
        self._hang_up = HangUpWatch()

    @contextlib.contextmanager
    def handled(self) -> Generator[None]:
        self._reader, self._writer = os.pipe()
        for end in (self._reader, self._writer):
            os.set_blocking(end, False)
        try:
            with handling((*STOPPING, *FORWARDED, *CHILD_ENDED), self._handle), self._hang_up.watching():
                yield
        finally:
            os.close(self._reader)
            os.close(self._writer)
            self._reader = self._writer = -1

    @contextlib.contextmanager
    def interrupting(self) -> Generator[None]:
        """Raise `StopRequested` in this block as soon as a signal asks this process to stop."""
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
        """A reason such as "received SIGTERM", or "" if no signal has asked this process to stop."""
        return "" if self.stopped_by is None else f"received {name_of(self.stopped_by)}"

    def wait(self, until: float, files: Sequence[int] = ()) -> None:
        """Sleep until the monotonic time ``until``, a signal, `wake`, or until one of ``files`` is readable."""
        left_s = min(max(0.0, until - monotonic()), LONGEST_S)
        ready, _, _ = select.select([self._reader, *files], [], [], left_s)
        if self._reader in ready:
            with contextlib.suppress(BlockingIOError):
                os.read(self._reader, 4096)

    def wake(self) -> None:
        """End the sleep in `wait`. May be called from any thread."""
        with contextlib.suppress(OSError):
            # If the pipe is full or closed, `wait` returns at once anyway.
            os.write(self._writer, b"!")

    def _handle(self, signum: int, frame: object) -> None:
        self.wake()
        is_hang_up = False
        if signum == signal.SIGHUP:
            self._hang_up.note_signal()
            is_hang_up = self._hang_up.has_just_closed()
        if signum in STOPPING or is_hang_up:
            self.stopped_by = self.stopped_by or signum
            if self._interruptible:
                # A second signal must not interrupt the clean-up.
                self._interruptible = False
                raise StopRequested
        elif signum in FORWARDED and self.forward is not None:
            self.forward(signum)


def name_of(signum: int) -> str:
    try:
        return signal.Signals(signum).name
    except ValueError:  # a real-time signal has no name
        return f"signal {signum}"
