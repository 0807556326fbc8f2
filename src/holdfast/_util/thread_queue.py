"""`ThreadQueue`, a queue between threads that always honours its timeout."""

import contextlib
import math
import queue
import sys
import threading
from typing import override

from .clock import monotonic
from .uwsgi_master import PipeFlag, needs_pipes

SIGNALS_S = 1.0
"""The longest single sleep of an application's thread.

An exception from another thread, such as a task queue's time limit, does not wake it. Nor does a signal that comes just
before the main thread falls asleep. Both have to wait for the end of the sleep."""


def is_background(thread: threading.Thread) -> bool:
    """Return whether ``thread`` is one of holdfast's own, and runs no callback of the application."""
    return thread.name.startswith("holdfast") and not thread.name.startswith(
        ("holdfast-batch", "holdfast-callback", "holdfast-partition")
    )


def longest_sleep_s() -> float:
    return threading.TIMEOUT_MAX if is_background(threading.current_thread()) else SIGNALS_S


class ThreadQueue[T]:
    """An unbounded first-in, first-out queue between threads.

    Unlike `queue.SimpleQueue`, it limits each sleep to `longest_sleep_s`, and is safe in uWSGI's master.

    `put` never blocks. It may be called by a signal handler, or by a finalizer in the middle of any other method.
    """

    __slots__ = ("_arrived", "_items")

    def __init__(self) -> None:
        self._items: queue.SimpleQueue[T] = queue.SimpleQueue()
        # This is a wake-up flag: `put` releases it, and a waiting `get` blocks on acquiring it.
        # The look at `sys.modules` only saves two calls, since each wait for a lock makes a queue.
        self._arrived = PipeFlag(is_background) if "uwsgi" in sys.modules and needs_pipes() else threading.Lock()
        self._arrived.acquire()

    def put(self, item: T) -> None:
        """Append an item, and wake a thread that waits in `get`."""
        try:
            self._items.put(item)
        finally:  # a KeyboardInterrupt must not leave the waiting thread asleep
            try:  # noqa: SIM105
                self._arrived.release()
            except RuntimeError:
                pass

    def get(self, timeout_s: float | None = None) -> T:
        """Remove and return the next item. Wait for one if the queue is empty.

        Raises `queue.Empty` if none comes within ``timeout_s`` seconds. Without a timeout, this waits for ever.
        """
        until = None if timeout_s is None else monotonic() + timeout_s
        while True:
            try:
                item = self._items.get_nowait()
            except queue.Empty:
                left_s = math.inf if until is None else until - monotonic()
                if left_s <= 0:
                    raise
                self._arrived.acquire(timeout=min(left_s, longest_sleep_s()))
            else:
                if not self._items.empty():  # More items remain, so wake another thread that may be waiting in `get`.
                    with contextlib.suppress(RuntimeError):
                        self._arrived.release()
                return item

    def wait(self, timeout_s: float | None) -> None:
        """Wait for an item, and discard it. Return after ``timeout_s`` seconds if none comes."""
        with contextlib.suppress(queue.Empty):
            self.get(timeout_s)

    def is_empty(self) -> bool:
        return self._items.empty()


class _QueuedEvent(threading.Event):
    """An event whose waiters sleep in a `ThreadQueue`."""

    def __init__(self) -> None:
        super().__init__()
        self._wakes: ThreadQueue[None] = ThreadQueue()

    @override
    def set(self) -> None:
        super().set()
        self._wakes.put(None)

    @override
    def wait(self, timeout: float | None = None) -> bool:
        until = monotonic() + (math.inf if timeout is None else timeout)
        while not self.is_set() and (left_s := until - monotonic()) > 0:
            self._wakes.wait(left_s)
            if self.is_set():
                self._wakes.put(None)  # for the next waiter
        return self.is_set()


def new_event() -> threading.Event:
    """Return an event for which a background thread can safely wait in uWSGI's master too."""
    return _QueuedEvent() if needs_pipes() else threading.Event()
