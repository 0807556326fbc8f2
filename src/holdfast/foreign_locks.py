"""Adapters that give the locks of other libraries a common interface. `Both` uses them to hold such a lock
together with a holdfast lock.

A new adapter is created for each acquisition. Its class is chosen from the name of the module that defines the lock's
class. This avoids importing libraries that the program does not use.
"""

from __future__ import annotations

import contextlib
import inspect
import math
import os
import threading
from collections.abc import Callable
from importlib import import_module
from typing import Any, NoReturn

from .core.locks.both import ForeignLease, release_unused, resolve
from .errors import AcquireTimeout, LeaseLost, Misuse


class PlainLock:
    """An adapter for locks with the methods of `threading.Lock`: ``acquire(blocking, timeout)`` and ``release()``."""

    marked = False

    def __init__(self, lock: Any) -> None:
        self.lock = lock
        self.taken = False

    async def acquire(self, timeout_s: float | None) -> bool:
        self.taken = bool(self.acquire_lock(timeout_s))
        return self.taken

    def acquire_lock(self, timeout_s: float | None) -> Any:
        if timeout_s is None:
            return self.lock.acquire()
        return self.lock.acquire(timeout=timeout_s) if timeout_s else self.lock.acquire(blocking=False)

    async def renew(self) -> bool:
        return True

    async def release(self) -> None:
        if self.release_lock() is False:
            self.raise_lost()

    async def undo(self) -> None:
        if self.taken:
            self.release_lock()

    def release_lock(self) -> Any:
        """Release another library's lock by calling its ``release()`` method.

        On success, mark the lock as no longer held. Later clean-up must not release it again,
        because it may have a new holder.
        """
        self.taken = False
        try:
            return self.lock.release()
        except Exception:
            self.taken = True
            raise

    def raise_lost(self, cause: BaseException | None = None) -> NoReturn:
        """Raise `LeaseLost` to report that a lock from another library was lost before this process released it."""
        raise LeaseLost(
            f"the old lock in Both(old, new), a {type(self.lock).__module__} lock, was lost before this "
            "process released it"
        ) from cause


class HoldfastLock(PlainLock):
    """An adapter that lets a holdfast lock be the ``old`` lock in ``Both(old, new)``.

    ``Both(old, new)`` holds two locks at once during a migration. Usually ``old`` comes from another library, but it
    can be a holdfast lock on a server that is being replaced.
    """

    marked = True
    lease: Any = None

    async def acquire(self, timeout_s: float | None) -> bool:
        self.lease = None
        with contextlib.suppress(AcquireTimeout):
            self.lease = await resolve(self.lock.acquire(timeout_s=timeout_s))
        return self.lease is not None

    async def renew(self) -> bool:
        return bool(self.lease.is_held)

    async def release(self) -> None:
        await resolve(self.lease.release())

    async def undo(self) -> None:
        if self.lease is not None:
            await release_unused(self.lease)


class RedisPyLock(PlainLock):
    """An adapter for redis-py's ``Lock``, in both its blocking and its asyncio version.

    redis-py identifies a lock's owner by a random token. The adapter generates that token itself, so that it can still
    release the lock if ``acquire`` is interrupted after taking it.
    """

    marked = True

    def __init__(self, lock: Any) -> None:
        super().__init__(lock)
        self.token = os.urandom(16).hex().encode()
        self.not_owned: type[Exception] = import_module("redis.exceptions").LockNotOwnedError

    async def acquire(self, timeout_s: float | None) -> bool:
        waits = timeout_s is None or timeout_s > 0
        return bool(await resolve(self.lock.acquire(blocking=waits, blocking_timeout=timeout_s, token=self.token)))

    async def renew(self) -> bool:
        if self.lock.timeout is None:
            return True
        try:
            return bool(await resolve(self.lock.reacquire()))
        except self.not_owned:
            return False

    async def release(self) -> None:
        try:
            await resolve(self.lock.release())
        except self.not_owned as error:
            self.raise_lost(error)

    async def undo(self) -> None:
        with contextlib.suppress(self.not_owned):
            await resolve(self.lock.do_release(self.token))


class PythonRedisLock(PlainLock):
    """An adapter for the locks of the library python-redis-lock.

    That library accepts timeouts only in whole seconds, and treats one below a second as no timeout, so the adapter
    rounds timeouts up. It also cannot wait longer than the lock's ``expire`` or the connection's socket timeout, so the
    adapter splits a long wait into shorter ones.
    """

    def __init__(self, lock: Any) -> None:
        super().__init__(lock)
        self.errors: Any = import_module("redis_lock")
        socket_timeout_s = lock._client.connection_pool.connection_kwargs.get("socket_timeout") or math.inf
        self.longest_wait_s = min(lock._expire or math.inf, max(1, socket_timeout_s - 1))

    def acquire_lock(self, timeout_s: float | None) -> bool:
        self.taken = True
        try:
            if timeout_s == 0:
                return bool(self.lock.acquire(blocking=False))
            left_s = math.inf if timeout_s is None else math.ceil(timeout_s)
            while left_s > 0:
                step_s = min(left_s, self.longest_wait_s)
                if self.lock.acquire(timeout=None if step_s == math.inf else int(step_s)):
                    return True
                left_s -= step_s
            return False
        except (self.errors.AlreadyAcquired, self.errors.AlreadyStarted) as error:
            self.taken = isinstance(error, self.errors.AlreadyStarted)
            raise Misuse(
                "a lock object of python-redis-lock cannot be shared between threads, or reused after its "
                "lock was lost: pass holdfast's Both() a function that makes a new lock object each time, as "
                "in Both(lambda: redis_lock.Lock(…), …)"
            ) from error

    async def renew(self) -> bool:
        if self.lock._expire:
            try:
                self.lock.extend()
            except self.errors.NotAcquired:
                return False
        return True

    async def release(self) -> None:
        try:
            self.lock.release()
        except self.errors.NotAcquired as error:
            self.raise_lost(error)

    async def undo(self) -> None:
        if self.taken:
            with contextlib.suppress(self.errors.NotAcquired):
                self.lock.release()


class KazooLock(PlainLock):
    """An adapter for the locks of kazoo, and for those of tooz on ZooKeeper.

    Each ``acquire`` creates a new lock object, because sharing one between threads is unsafe. When a wait on a shared
    object times out, it can leave its znode behind, which blocks all later waiters.
    """

    marked = True

    def __init__(self, lock: Any) -> None:
        if not hasattr(lock, "_exclude_names"):
            raise Misuse(
                "holdfast's Both() cannot combine this kind of kazoo object with a holdfast lock: pass a "
                "kazoo Lock, ReadLock or WriteLock as the first argument, not a Semaphore or a lease"
            )
        super().__init__(lock)
        self.errors: Any = import_module("kazoo.exceptions")

    async def acquire(self, timeout_s: float | None) -> bool:
        lock = self.lock
        self.lock = type(lock)(lock.client, lock.path, lock.data.decode(), lock._exclude_names)
        # kazoo restarts its timeout whenever another waiter gives up. To enforce the real timeout,
        # cancel the wait from a timer.
        alarm = threading.Timer(timeout_s or 0, self.lock.cancel)
        alarm.daemon = True
        try:
            if timeout_s:
                alarm.start()
            if self.acquire_lock(timeout_s):
                return True
        except (self.errors.LockTimeout, self.errors.CancelledError):
            pass
        finally:
            alarm.cancel()
        await self.undo()
        return False

    async def renew(self) -> bool:
        """Check that this ZooKeeper lock is still held, and return the answer.

        Other kinds of lock extend their lease here. This one need not, because the kazoo client keeps it alive.
        """
        return self.lock._find_node() is not None

    async def release(self) -> None:
        # Kazoo's release() does not report a lost lock. So first call renew(), which only checks
        # that the lock is still held.
        held = await self.renew()
        self.lock.release()
        if not held:
            self.raise_lost()

    async def undo(self) -> None:
        """Clean up after a failed or interrupted use of the lock, by deleting its znode if one is left.

        kazoo does not always delete the znode itself, and a leftover one would block other clients.
        """
        with contextlib.suppress(self.errors.NoNodeError):
            if node := self.lock._find_node():
                self.lock._delete_node(node)


class ToozLock(PlainLock):
    """An adapter for a lock of the tooz library with any backend except ZooKeeper. tooz's own
    coordinator keeps the lock alive.

    If ``acquire`` is interrupted while its request is in flight, the lock may stay held until
    its ``lock_timeout`` expires.
    """

    async def renew(self) -> bool:
        try:
            return bool(self.lock.is_still_owner())
        except NotImplementedError:
            return True


ADAPTERS: dict[str, Callable[[Any], ForeignLease]] = {
    "holdfast.sync.lock": HoldfastLock,
    "holdfast.aio.lock": HoldfastLock,
    "redis.lock": RedisPyLock,
    "redis.asyncio.lock": RedisPyLock,
    "redis_lock": PythonRedisLock,
    "kazoo.recipe.lock": KazooLock,
    "tooz.drivers.zookeeper": lambda lock: KazooLock(lock._lock),
    "tooz.locking": ToozLock,
}
"""The adapters that give other libraries' locks a common interface, by module name.

To find a lock's adapter, look up the module that defines its class, and then those of its base classes.
"""


def adapter_for(lock: Any, on_tasks: bool) -> ForeignLease:
    """Wrap a third-party library's lock in an adapter with a common interface. ``lock`` can also be a
    function that returns the lock.

    It must be an asyncio lock if ``on_tasks`` is true, and a blocking lock otherwise. Raises `Misuse` if it is not.
    """
    if not hasattr(lock, "acquire") and callable(lock):
        lock = lock()
    if not (hasattr(lock, "acquire") and hasattr(lock, "release")):
        raise Misuse(
            "the first argument of Both(old, new) must be a lock with acquire() and release(), or a function "
            f"that returns one; got {lock!r}"
        )
    if inspect.iscoroutinefunction(lock.acquire) is not on_tasks:
        raise Misuse(
            f"{lock!r} is a blocking lock, but was passed to holdfast.aio.Both: use it with holdfast.Both"
            if on_tasks
            else f"{lock!r} is an asyncio lock, but was passed to holdfast.Both: use it with holdfast.aio.Both"
        )
    for base in type(lock).__mro__:
        if base.__module__ in ADAPTERS:
            return ADAPTERS[base.__module__](lock)
    return PlainLock(lock)
