"""Let the threads of one client change a queue one after another.

Of several writes to one document at the same time, only one succeeds. So n threads that all try at once need about n²
requests, and n if they take turns. This saves requests only: the condition of each write is what keeps a queue right.
"""

from __future__ import annotations

import contextlib
import threading
import weakref
from collections.abc import Generator

from ...clock import monotonic
from ...errors import Unavailable

STUCK_S = 1.0
"""If one turn lasts longer than this, its connection may be dead, and other threads go on without a turn."""

CHECK_S = 0.1
"""How often a waiting thread checks whether the present turn lasts too long."""


class _Turn:
    """An in-process mutex that lets only one thread at a time update the stored queue of a distributed lock."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.gate = threading.Lock()
        """Threads that want to enter the queue take this first, so at most one of them competes for `lock`."""
        self.thread = 0
        self.since = monotonic()


class WriteTurns:
    """A set of mutexes, one for each lock's queue, which ensure that only one thread of a client at a time writes to
    that queue. Of several concurrent conditional writes, all but one would fail.
    """

    def __init__(self) -> None:
        self._turns: weakref.WeakValueDictionary[str, _Turn] = weakref.WeakValueDictionary()

    @contextlib.contextmanager
    def take(self, address: str, timeout_s: float, *, is_urgent: bool) -> Generator[None]:
        """Give the calling thread its turn to modify the lock queue ``address``: this client's other threads wait
        until the ``with`` block ends.

        Threads that pass ``is_urgent=True`` go first. Raises `Unavailable` if the turn does not come
        within ``timeout_s`` seconds.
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
    """Acquire the mutex ``lock``, which lets only one thread at a time write to the lock queue at ``address``. ``turn``
    records which thread holds the mutex, and since when.

    Return True on success. Return False without the mutex if its holder is stuck, or is the calling thread itself.
    Raises `Unavailable` at the deadline ``until``.
    """
    if turn.thread == threading.get_ident():
        # This thread already holds the mutex and is now in a signal handler, so waiting would deadlock.
        return False
    while not lock.acquire(timeout=max(0.0, min(CHECK_S, until - monotonic()))):
        if monotonic() - turn.since > STUCK_S:
            return False
        if monotonic() >= until:
            raise Unavailable(
                f"timed out waiting to update {address}: more threads of this client change it at once than the "
                "store can serve"
            )
    return True
