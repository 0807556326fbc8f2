"""Lets only one thread or task at a time fill or update a key, while the others wait.

This only avoids duplicate work and conflicts: a caller that has waited long enough goes on without the lock.
`fill_lock` does the same across processes.
"""

import asyncio
import contextlib
import math
import threading
from collections import deque
from collections.abc import AsyncGenerator, Callable, Generator, Iterator
from typing import Any, NamedTuple

from ..._util.clock import monotonic
from ..data.validation import Key, key_of

RECHECK_S = 10.0
"""How often waiters look whether a computation has failed. They then stop waiting, so as not to fail one by one."""


class _UnstoredValue(NamedTuple):
    """The result of a fill that was not stored, and for how many of the first arrivals it is fresh enough."""

    value: bytes
    arrivals: int


class _Flight[L]:
    """What the concurrent callers of one key share."""

    def __init__(self, lock: L) -> None:
        self.lock = lock
        self.taken_at = monotonic()  # when a thread last took the lock
        self.users = 0
        self.arrivals = 0
        self.arrivals_at_write = 0
        self.failures = 0
        self.cancelled_fills = 0
        self.unstored: _UnstoredValue | None = None


class FlightCaller[L]:
    """One caller's part in a flight."""

    def __init__(self, flight: _Flight[L]) -> None:
        self.flight = flight
        self.has_lock = False
        # A cancellation says nothing about the fill while the caller only waits.
        self.is_filling = False
        self._number = flight.arrivals
        self._arrivals_at_fill = 0

    @property
    def follows_write(self) -> bool:
        """Whether the latest caller to finish has left a value, and did so while this one waited."""
        return self._number <= self.flight.arrivals_at_write

    @property
    def skips_fill_lock(self) -> bool:
        """Whether fills keep being cancelled. Waiting for other processes would use up this caller's deadline too."""
        return self.flight.cancelled_fills > 1

    @property
    def unstored_value(self) -> bytes | None:
        """The result of a fill that was not stored, if it is fresh enough for this caller. Otherwise None.

        Without it, the callers of a key that is deleted during every fill, or whose nodes are down, would each have to
        fill it in turn.
        """
        unstored = self.flight.unstored
        return unstored.value if unstored is not None and self._number <= unstored.arrivals else None

    @property
    def has_late_waiters(self) -> bool:
        """Whether other callers have arrived since this one began its fill."""
        return self.flight.arrivals > self._arrivals_at_fill

    def begin_fill(self) -> None:
        """Note that this caller has stopped waiting, and is about to compute the value."""
        self.is_filling = True
        self._arrivals_at_fill = self.flight.arrivals

    def finish_unstored(self, value: bytes, arrivals: int | None = None) -> None:
        """Hand ``value``, which the store does not have, to the waiters among the flight's first ``arrivals``.

        By default those are the callers that arrived before the fill began. To them it is as fresh as their own fill.
        """
        self.flight.unstored = _UnstoredValue(value, self._arrivals_at_fill if arrivals is None else arrivals)
        self.finish(has_value=False)

    def finish(self, *, has_value: bool) -> None:
        """Tell the waiters whether this caller has left a value."""
        self.flight.arrivals_at_write = self.flight.arrivals if has_value else 0

    def timeouts_s(self, wait_s: float, extra_s: float) -> Iterator[float]:
        """Yield the timeout of each attempt to take the lock, until ``wait_s`` is over or a holder has failed.

        If the callers ahead are writing, go on until ``extra_s`` is over too.
        """
        failures = self.flight.failures
        until = monotonic() + wait_s
        while True:
            left_s = until - monotonic()
            yield min(max(0.0, left_s), RECHECK_S)
            if left_s <= RECHECK_S or self.flight.failures > failures:
                break
        while extra_s and self.follows_write and (left_s := until + extra_s - monotonic()) > 0:
            yield min(left_s, RECHECK_S)


class _Flights[L]:
    """Flights by key, each kept while it has users."""

    def __init__(self) -> None:
        self._locks: dict[bytes, _Flight[L]] = {}
        # All locks of threads are reentrant, because a signal handler may use the store.
        self._guard = threading.RLock()

    @contextlib.contextmanager
    def _using(self, key: Key, new: Callable[[], L]) -> Generator[FlightCaller[L]]:
        """Keep the flight of ``key`` during the block, and count the block's failure."""
        data = key_of(key)
        with self._guard:
            flight = self._locks.get(data) or self._locks.setdefault(data, _Flight(new()))
            flight.arrivals += 1
            caller = FlightCaller(flight)
            flight.users += 1
        try:
            yield caller
        except Exception:
            flight.failures += 1
            raise
        except BaseException:
            if caller.is_filling:
                flight.failures += 1
                flight.cancelled_fills += 1
            raise
        finally:
            with self._guard:
                flight.users -= 1
                if not flight.users:
                    del self._locks[data]


class SingleFlight(_Flights[Any]):
    """A guard that lets only one thread at a time fill or update a key.

    A thread that has held the lock for ``stuck_s`` loses it when the attempt of a waiter times out.
    """

    def __init__(self, stuck_s: float = math.inf) -> None:
        super().__init__()
        self._stuck_s = stuck_s

    @contextlib.contextmanager
    def enter(self, key: Key, wait_s: float, extra_s: float = 0.0) -> Generator[FlightCaller[Any]]:
        """Hold the lock of ``key``. The block runs without the lock once `FlightCaller.timeouts_s` has ended."""
        with self._using(key, threading.RLock) as caller:
            lock = caller.flight.lock
            try:
                for timeout_s in caller.timeouts_s(wait_s, extra_s):
                    caller.has_lock = lock.acquire(timeout=timeout_s)
                    if not caller.has_lock:
                        lock = self._pass_stuck_holder(caller.flight)
                        caller.has_lock = lock.acquire(blocking=False)
                    if caller.has_lock:
                        caller.flight.taken_at = monotonic()
                        break
                yield caller
            finally:
                if caller.has_lock:
                    lock.release()

    def _pass_stuck_holder(self, flight: _Flight[Any]) -> Any:
        """Replace the flight's lock if its holder is stuck, and return the lock to wait for.

        With a new lock the waiters still take turns. Without any they would collide, and make more holders seem stuck.
        """
        with self._guard:
            if monotonic() - flight.taken_at > self._stuck_s:
                flight.lock = threading.RLock()
                flight.taken_at = monotonic()
            return flight.lock


class _TaskQueue:
    """A lock for tasks, each of which waits for a future of its own. The first in the queue holds the lock."""

    def __init__(self) -> None:
        self._waiters: deque[asyncio.Future[None]] = deque()
        self._chose_newest = False

    def join(self) -> asyncio.Future[None]:
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        if not self._waiters:
            waiter.set_result(None)
        self._waiters.append(waiter)
        return waiter

    def leave(self, waiter: asyncio.Future[None], *, was_cancelled: bool = False) -> None:
        self._waiters.remove(waiter)
        if waiter.done() and self._waiters:
            # If a deadline has cancelled the holder, the oldest waiter's is probably next, and the newest has the most
            # time left. But the oldest may be the only one whose deadline is long enough, so the two alternate.
            # The work is not shielded instead, since it may use resources that end with its caller.
            self._chose_newest = was_cancelled and not self._chose_newest
            if self._chose_newest:
                self._waiters.rotate()
            self._waiters[0].set_result(None)


class AsyncSingleFlight(_Flights[_TaskQueue]):
    """A guard that lets only one task at a time fill or update a key."""

    @contextlib.asynccontextmanager
    async def enter(self, key: Key, wait_s: float, extra_s: float = 0.0) -> AsyncGenerator[FlightCaller[Any]]:
        """Hold the lock of ``key``. The block runs without the lock once `FlightCaller.timeouts_s` has ended."""
        with self._using(key, _TaskQueue) as caller:
            queue = caller.flight.lock
            waiter = queue.join()
            is_queued = True
            was_cancelled = False
            try:
                for timeout_s in caller.timeouts_s(wait_s, extra_s):
                    if waiter.done():
                        break
                    await asyncio.wait([waiter], timeout=timeout_s)
                caller.has_lock = waiter.done()
                if not caller.has_lock:
                    is_queued = False
                    queue.leave(waiter)
                yield caller
            except asyncio.CancelledError:
                was_cancelled = True
                raise
            finally:
                if is_queued:
                    queue.leave(waiter, was_cancelled=was_cancelled)
