"""Signals to this process, and the terminal that sends some of them."""

import contextlib
import os
import signal
import sys
import threading
from collections.abc import Callable, Generator, Iterable


def signals_named(*names: str) -> tuple[signal.Signals, ...]:
    """Return those of the named signals that this system has."""
    return tuple(getattr(signal, name) for name in names if hasattr(signal, name))


ENDING = signals_named("SIGINT", "SIGTERM", "SIGHUP")
ASKING_TO_END = (*ENDING, *signals_named("SIGQUIT"))
SUSPENDING = signals_named("SIGTSTP", "SIGTTIN", "SIGTTOU")
CONTINUING = signals_named("SIGCONT")
WAKING = signals_named("SIGURG")


@contextlib.contextmanager
def handling(signums: Iterable[int], handle: Callable[[int, object], None]) -> Generator[None]:
    """Call ``handle`` for these signals in this ``with`` block.

    Signals that were ignored (nohup, ``&``) stay ignored.
    """
    before: dict[int, object] = {}
    if threading.current_thread() is threading.main_thread():  # Python can handle signals only in the main thread
        handled = [signum for signum in signums if signal.getsignal(signum) is not signal.SIG_IGN]
        before = {signum: signal.signal(signum, handle) for signum in handled}
    try:
        yield
    finally:
        for signum, former in before.items():
            signal.signal(signum, former)  # type: ignore[arg-type]


@contextlib.contextmanager
def blocked(signums: Iterable[int]) -> Generator[None]:
    """Block signals for this thread, and for the processes that it starts in this block."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, signums)
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


@contextlib.contextmanager
def forking() -> Generator[Callable[[], None]]:
    """Yield a `preexec_fn`, so that a child that is forked in this block runs none of this process's handlers."""
    handled = [signum for signum in range(1, 32) if callable(signal.getsignal(signum))]

    def drop_handlers() -> None:
        for signum in handled:
            signal.signal(signum, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, handled)

    with blocked(handled):
        yield drop_handlers


class SignalLog:
    """The handled signals that have arrived.

    Python calls handlers later, out of order, and in the main thread only. By then another thread could have taken the
    death of a command by Ctrl-C for a failure.
    """

    def __init__(self) -> None:
        self.heard: set[int] = set()
        self.exits_as_command = False  # whether the exit code 130 may be merely a command's
        self._last_of_job_control = 0
        self._wakes = 0  # how many more calls of `wake_main_thread` interrupt it
        self._reader: int | None = None
        self._lock = threading.RLock()

    @contextlib.contextmanager
    def kept(self) -> Generator[None]:
        """Have Python write the number of each signal to a pipe in this block, which any thread can `read`."""
        if os.name == "nt" or threading.current_thread() is not threading.main_thread():
            yield
            return
        ends = os.pipe()
        for end in ends:
            os.set_blocking(end, False)
        self.heard.clear()
        before = signal.set_wakeup_fd(ends[1], warn_on_full_buffer=False)
        self._reader = ends[0]
        try:
            with handling(CONTINUING + WAKING, lambda signum, frame: None):
                yield
        finally:
            signal.set_wakeup_fd(before)
            with self._lock:
                self.read()
                self._reader = None
            for end in ends:
                os.close(end)

    def read(self) -> None:
        with self._lock, contextlib.suppress(BlockingIOError):
            for signum in b"" if self._reader is None else os.read(self._reader, 1 << 16):
                self.heard.add(signum)
                if signum in SUSPENDING + CONTINUING:
                    self._last_of_job_control = signum
                if signum not in WAKING:
                    self._wakes = 20

    def wake_main_thread(self) -> None:
        """Interrupt the main thread in each of the next calls after a signal.

        It sleeps on in `waitpid`, and calls no handler, if another thread got the signal or it came just before.
        """
        self.read()
        if self._wakes > 0:
            self._wakes -= 1
            signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGURG)

    def asks_to_end(self) -> bool:
        if self._reader is None:
            return False
        with blocked(ASKING_TO_END):  # Unblocking delivers what is pending, even if the main thread has no processor.
            pass
        self.read()
        return not self.heard.isdisjoint(ASKING_TO_END)

    def asked_to_end_by(self) -> int | None:
        """Return a signal that `asks_to_end` has found."""
        return next((signum for signum in ASKING_TO_END if signum in self.heard), None)

    def asks_to_suspend(self) -> bool:
        self.read()
        return self._last_of_job_control in SUSPENDING


SIGNALS = SignalLog()


def terminal_group() -> int | None:
    """Return the process group in the foreground of the terminal, or None without a terminal."""
    try:
        with open(os.open("/dev/tty", os.O_RDONLY | os.O_NOCTTY), "rb", buffering=0) as terminal:
            return os.tcgetpgrp(terminal.fileno())
    except OSError, AttributeError:  # Windows has none of this
        return None


def pass_on_ctrl_c() -> None:
    """At a terminal, die of SIGINT after Python's clean-up. A calling script would go on after a mere exit code."""
    if terminal_group() is not None and (signal.SIGINT in SIGNALS.heard or not SIGNALS.exits_as_command):
        sys.excepthook = lambda kind, error, trace: None
        raise KeyboardInterrupt
