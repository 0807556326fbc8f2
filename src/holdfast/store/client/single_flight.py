"""Lets only one thread or task compute a missing value, while the others wait.

This only avoids duplicate work: a caller that has waited long enough computes the value too. `fill_lock` does the same
across processes.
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
"""How often waiters look whether a computation has failed. They then stop waiting, so as not to fail one by one."""


class _KeyLock(Generic[L]):
    def __init__(self, lock: L) -> None:
        self.lock = lock
        self.users = 0
        self.failures = 0


class _KeyLocks(Generic[L]):
    """In-process locks by key, each kept while it has users."""

    def __init__(self) -> None:
        self._locks: dict[bytes, _KeyLock[L]] = {}

    def checkout(self, key: bytes, new: type[L]) -> _KeyLock[L]:
        found = self._locks.get(key)
        if found is None:
            found = self._locks[key] = _KeyLock(new())
        found.users += 1
        return found

    def checkin(self, key: bytes) -> None:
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
        """Hold the lock of ``key``. The block runs without it after ``wait_s``, or after another thread's failure."""
        data = key_of(key)
        with self._guard:
            found = self._locks.checkout(data, threading.RLock)
        acquired, failures, until = False, found.failures, monotonic() + wait_s
        try:
            while not acquired:
                left_s = until - monotonic()
                acquired = found.lock.acquire(timeout=min(max(0.0, left_s), RECHECK_S))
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
        """Hold the lock of ``key``. The block runs without it after ``wait_s``, or after another task's failure."""
        data = key_of(key)
        found = self._locks.checkout(data, asyncio.Lock)
        acquired, failures, until = False, found.failures, monotonic() + wait_s
        try:
            while not acquired:
                left_s = until - monotonic()
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(min(left_s, RECHECK_S)):
                        acquired = await found.lock.acquire()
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
