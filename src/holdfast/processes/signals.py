"""Handling signals to this process in a ``with`` block."""

from __future__ import annotations

import contextlib
import signal
import threading
from collections.abc import Callable, Generator, Iterable


def signals_named(*names: str) -> tuple[signal.Signals, ...]:
    """Look up OS signals by name, as in ``signals_named("SIGTERM", "SIGHUP")``. Signals that this system
    does not have are left out.
    """
    return tuple(getattr(signal, name) for name in names if hasattr(signal, name))


ENDING = signals_named("SIGINT", "SIGTERM", "SIGHUP")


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
