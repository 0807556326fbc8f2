"""Lets only one thread or task compute a value that is missing from the key-value store, while the others wait for it.

This only avoids duplicate work, and is no strict guarantee. A caller that has waited long enough computes the value as
well. The module `fill_lock` does the same across processes.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import AsyncGenerator, Generator
from typing import Any, Generic, TypeVar

from ..._util.clock import monotonic
from ..data.validation import Key, key_of

L = TypeVar("L")


RECHECK_S = 10.0
"""While one caller computes a missing cache value, others wait for it. At this interval, in seconds, they check
whether a computation has failed.

After a failure, they stop waiting and compute the value themselves. Without the check, each might wait for its turn,
only to fail in the same way.
"""


class _KeyLock(Generic[L]):
    """A per-key lock that lets only one thread or task at a time compute a value that is missing from the store."""

    def __init__(self, lock: L) -> None:
        self.lock = lock
        self.users = 0
        self.failures = 0


class _KeyLocks(Generic[L]):
    """A set of in-process locks, one for each cache key, so that only one thread or task at a
    time computes a missing value.
    """

    def __init__(self) -> None:
        self._locks: dict[bytes, _KeyLock[L]] = {}

    def checkout(self, key: bytes, new: type[L]) -> _KeyLock[L]:
        """Return the in-process lock that guards computing the value of ``key``, and increment its reference count. If
        the key has no lock yet, create one by calling ``new``.
        """
        found = self._locks.get(key)
        if found is None:
            found = self._locks[key] = _KeyLock(new())
        found.users += 1
        return found

    def checkin(self, key: bytes) -> None:
        """Give up this thread's reference to the lock for ``key``, and delete the lock if no other thread uses it."""
        found = self._locks[key]
        found.users -= 1
        if not found.users:
            del self._locks[key]


class SingleFlight:
    """A guard that lets only one thread at a time compute the missing value of a key."""

    def __init__(self) -> None:
        self._locks: _KeyLocks[Any] = _KeyLocks()
        # All locks here are reentrant, because a signal handler may use the store.
        self._guard = threading.RLock()

    @contextlib.contextmanager
    def enter(self, key: Key, wait_s: float) -> Generator[None]:
        """Return a context manager that lets only one thread at a time compute the value of ``key`` after a cache miss.

        Other threads wait to enter the ``with`` block, for at most ``wait_s`` seconds.
        """
        data = key_of(key)
        with self._guard:
            found = self._locks.checkout(data, threading.RLock)
        acquired, failures, until = False, found.failures, monotonic() + wait_s
        try:
            while not acquired:
                left_s = until - monotonic()
                acquired = found.lock.acquire(timeout=min(max(0.0, left_s), RECHECK_S))
                # After a cache miss, threads wait in line while one of them computes the value. If that thread fails or
                # takes too long, stop waiting. The caller then computes the value itself.
                if left_s <= RECHECK_S or found.failures > failures:
                    break
            yield
        except BaseException:
            found.failures += 1
            raise
        finally:
            if acquired:
                found.lock.release()
            with self._guard:
                self._locks.checkin(data)


class AsyncSingleFlight:
    """A guard that lets only one task at a time compute the missing value of a key."""

    def __init__(self) -> None:
        self._locks: _KeyLocks[asyncio.Lock] = _KeyLocks()

    @contextlib.asynccontextmanager
    async def enter(self, key: Key, wait_s: float) -> AsyncGenerator[None]:
        """Return an async context manager that lets only one task at a time compute the value of
        ``key`` after a cache miss.

        Other tasks wait to enter the block, for at most ``wait_s`` seconds.
        """
        data = key_of(key)
        found = self._locks.checkout(data, asyncio.Lock)
        acquired, failures, until = False, found.failures, monotonic() + wait_s
        try:
            while not acquired:
                left_s = until - monotonic()
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(min(left_s, RECHECK_S)):
                        acquired = await found.lock.acquire()
                # After a cache miss, tasks wait in line while one of them computes the value. If that task fails or
                # takes too long, stop waiting. The caller then computes the value itself.
                if left_s <= RECHECK_S or found.failures > failures:
                    break
            yield
        except BaseException:
            found.failures += 1
            raise
        finally:
            if acquired:
                found.lock.release()
            self._locks.checkin(data)
