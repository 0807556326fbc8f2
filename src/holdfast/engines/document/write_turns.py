"""Makes the threads of one client take turns when they update a lock's queue.

A queue is updated by compare-and-swap, so only one of several concurrent writes succeeds. If n threads all try at once,
they need about n² requests. If they take turns, they need n.

Taking turns only saves requests. Compare-and-swap keeps the queue correct either way.
"""

from __future__ import annotations

import contextlib
import threading
import weakref
from collections.abc import Generator

from ...clock import monotonic
from ...errors import Unavailable

STUCK_S = 1.0
"""Threads take turns to update a lock's queue. If one thread takes longer than this many seconds, its database
connection may be dead. The other threads then stop waiting for it.
"""

CHECK_S = 0.1
"""How often a thread that waits to update a lock's queue checks on the thread that is updating it,
as an interval in seconds.

If that update has taken longer than `STUCK_S`, the waiting thread goes ahead anyway.
"""


class _Turn:
    """An in-process mutex that lets only one thread at a time update the stored queue of a distributed lock."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.gate = threading.Lock()
        """An extra mutex that gives urgent updates priority.

        An urgent update takes only the main mutex, `lock`. A normal update must take this mutex first. So at most one
        normal update at a time competes with the urgent ones.
        """
        self.thread = 0
        self.since = monotonic()


class WriteTurns:
    """Lets only one thread of a client at a time update each lock's stored queue.

    Queues are written by compare-and-swap. If several threads wrote at once, all but one would fail and have to retry.
    """

    def __init__(self) -> None:
        self._turns: weakref.WeakValueDictionary[str, _Turn] = weakref.WeakValueDictionary()

    @contextlib.contextmanager
    def take(self, address: str, timeout_s: float, *, is_urgent: bool) -> Generator[None]:
        """Return a context manager that lets one thread of this client at a time update a lock's database record.
        ``address`` is the lock's name.

        Entering it waits up to ``timeout_s`` seconds, and then raises `Unavailable`. Urgent callers go first.
        """
        turn, until = self._turns.setdefault(address, _Turn()), monotonic() + timeout_s
        with contextlib.ExitStack() as stack:
            for lock in (turn.lock,) if is_urgent else (turn.gate, turn.lock):
                if not _acquire(lock, turn, address, until):
                    break
                stack.callback(lock.release)
            else:
                turn.thread, turn.since = threading.get_ident(), monotonic()
                stack.callback(setattr, turn, "thread", 0)
            yield


def _acquire(lock: threading.Lock, turn: _Turn, address: str, until: float) -> bool:
    """Acquire the in-process mutex ``lock`` and return True. Raises `Unavailable` at the deadline ``until``.

    Return False instead if a deadlock is likely: this thread already holds the mutex, or another has held
    it for over `STUCK_S` seconds. ``turn`` records which thread holds it, and since when. ``address`` is
    only for the error message.
    """
    if turn.thread == threading.get_ident():
        # This thread already holds the mutex, so waiting would deadlock. That happens when a signal handler interrupts
        # an update and starts another.
        return False
    while not lock.acquire(timeout=max(0.0, min(CHECK_S, until - monotonic()))):
        if monotonic() - turn.since > STUCK_S:
            return False
        if monotonic() >= until:
            raise Unavailable(
                f"timed out waiting to update the lock {address}: too many threads of this client are using "
                "that lock at once"
            )
    return True
