"""Adapters that give the locks of other libraries one interface, for `Both`.

Each acquisition has a new adapter. It is chosen by the name of the lock's module, so that no library is imported in
vain.
"""

import contextlib
import inspect
import math
import os
import threading
from collections.abc import Callable
from importlib import import_module
from typing import Any, NoReturn, override

from .._insides import kazoo_locks, python_redis_lock
from .._util.wrappers import unwrapped
from ..core.locks.both import ForeignLease, release_unused, resolve
from ..errors import AcquireTimeout, LeaseLost, Misuse


class PlainLock:
    """An adapter for locks with the methods of `threading.Lock`: ``acquire(blocking, timeout)`` and ``release()``."""

    knows_its_holder = False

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
        """Release the lock, and mark it so that no clean-up releases it again under a new holder."""
        self.taken = False
        try:
            return self.lock.release()
        except Exception:
            self.taken = True
            raise

    def raise_lost(self, cause: BaseException | None = None) -> NoReturn:
        raise LeaseLost(
            f"the old lock in Both(old, new), a {type(self.lock).__module__} lock, was lost before this "
            "process released it"
        ) from cause


class AwaitedLock(PlainLock):
    """An adapter for a plain lock whose ``acquire`` is a coroutine function. Its ``release`` may be one too."""

    @override
    async def acquire(self, timeout_s: float | None) -> bool:
        # trio's and anyio's locks return None once they are held.
        acquired = await self.acquire_lock(timeout_s)
        self.taken = bool(acquired) or (acquired is None and timeout_s is None)
        return self.taken

    @override
    async def release(self) -> None:
        if await resolve(self.release_lock()) is False:
            self.raise_lost()

    @override
    async def undo(self) -> None:
        if self.taken:
            await resolve(self.release_lock())


class HoldfastLock(PlainLock):
    """An adapter for a holdfast lock, as on an engine that is being replaced."""

    knows_its_holder = True
    lease: Any = None

    @override
    async def acquire(self, timeout_s: float | None) -> bool:
        self.lease = None
        with contextlib.suppress(AcquireTimeout):
            self.lease = await resolve(self.lock.acquire(timeout_s=timeout_s))
            self.lease._follower = None  # no transaction keeps a lock of a pair
        return self.lease is not None

    @override
    async def renew(self) -> bool:
        return bool(self.lease.is_held)

    @override
    async def release(self) -> None:
        await resolve(self.lease.release())

    @override
    async def undo(self) -> None:
        if self.lease is not None:
            await release_unused(self.lease)


class RedisPyLock(PlainLock):
    """An adapter for redis-py's ``Lock``, blocking or for asyncio.

    It makes the owner's token itself, so that it can release the lock after an interrupted ``acquire``.
    """

    knows_its_holder = True

    def __init__(self, lock: Any) -> None:
        super().__init__(lock)
        self.token = os.urandom(16).hex().encode()
        self.not_owned: type[Exception] = import_module("redis.exceptions").LockNotOwnedError

    @override
    async def acquire(self, timeout_s: float | None) -> bool:
        waits = timeout_s is None or timeout_s > 0
        return bool(await resolve(self.lock.acquire(blocking=waits, blocking_timeout=timeout_s, token=self.token)))

    @override
    async def renew(self) -> bool:
        if self.lock.timeout is None:
            return True
        try:
            return bool(await resolve(self.lock.reacquire()))
        except self.not_owned:
            return False

    @override
    async def release(self) -> None:
        try:
            await resolve(self.lock.release())
        except self.not_owned as error:
            self.raise_lost(error)

    @override
    async def undo(self) -> None:
        with contextlib.suppress(self.not_owned):
            await resolve(self.lock.do_release(self.token))


class PythonRedisLock(PlainLock):
    """An adapter for python-redis-lock.

    Its timeouts are whole seconds, and one below a second is no timeout, so they are rounded up. It cannot wait longer
    than the lock's ``expire`` or the socket's timeout, so long waits are split.
    """

    def __init__(self, lock: Any) -> None:
        super().__init__(lock)
        self.errors: Any = import_module("redis_lock")
        socket_timeout_s = python_redis_lock.socket_timeout_s(lock) or math.inf
        self.longest_wait_s = min(python_redis_lock.expire_s(lock) or math.inf, max(1, socket_timeout_s - 1))

    @override
    def acquire_lock(self, timeout_s: float | None) -> bool:
        self.taken = True  # set first, so that `undo` tries a release if the wait is interrupted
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

    @override
    async def renew(self) -> bool:
        if python_redis_lock.expire_s(self.lock):
            try:
                self.lock.extend()
            except self.errors.NotAcquired:
                return False
        return True

    @override
    async def release(self) -> None:
        try:
            self.lock.release()
        except self.errors.NotAcquired as error:
            self.raise_lost(error)

    @override
    async def undo(self) -> None:
        if self.taken:
            with contextlib.suppress(self.errors.NotAcquired):
                self.lock.release()


class KazooLock(PlainLock):
    """An adapter for the locks of kazoo, and for those of tooz on ZooKeeper.

    Each ``acquire`` makes a new lock object: a wait on a shared one that times out can leave its znode behind, which
    blocks all later waiters.
    """

    knows_its_holder = True

    def __init__(self, lock: Any) -> None:
        if not kazoo_locks.is_lock(lock):
            raise Misuse(
                "holdfast's Both() cannot combine this kind of kazoo object with a holdfast lock: pass a "
                "kazoo Lock, ReadLock or WriteLock as the first argument, not a Semaphore or a lease"
            )
        super().__init__(lock)
        self.errors: Any = import_module("kazoo.exceptions")

    @override
    async def acquire(self, timeout_s: float | None) -> bool:
        self.lock = kazoo_locks.unused_copy(self.lock)
        # kazoo restarts its timeout whenever another waiter gives up, so a timer cancels the wait in time.
        alarm = threading.Timer(timeout_s or 0, self.lock.cancel)
        alarm.daemon = True
        try:
            if timeout_s:
                alarm.start()
            if self.acquire_lock(timeout_s):
                return True
        except self.errors.LockTimeout, self.errors.CancelledError:
            pass
        finally:
            alarm.cancel()
        await self.undo()
        return False

    @override
    async def renew(self) -> bool:
        """Return whether the lock is still held. The kazoo client keeps it alive."""
        return kazoo_locks.has_znode(self.lock)

    @override
    async def release(self) -> None:
        # kazoo's release() does not report a lost lock.
        held = await self.renew()
        self.lock.release()
        if not held:
            self.raise_lost()

    @override
    async def undo(self) -> None:
        """Delete the znode, which kazoo sometimes leaves behind."""
        with contextlib.suppress(self.errors.NoNodeError):
            kazoo_locks.delete_znode(self.lock)


class ToozLock(PlainLock):
    """An adapter for tooz, except on ZooKeeper. tooz's coordinator keeps the lock alive.

    After an interrupted ``acquire``, the lock may stay held for its ``lock_timeout``.
    """

    @override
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
    "tooz.drivers.zookeeper": lambda lock: KazooLock(kazoo_locks.inside_tooz(lock)),
    "tooz.locking": ToozLock,
}
"""The adapters by the module of the lock's class, or of a base class."""


def adapter_for(lock: Any, on_tasks: bool) -> ForeignLease:
    """Return the adapter for a lock, or for a function that returns one.

    With ``on_tasks`` it must be an asyncio lock, and otherwise a blocking lock. Raises `Misuse` if it is not.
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
    # A wrapper with methods of its own may take other arguments than the lock inside, so it stays a plain lock.
    inner = unwrapped(lock, "acquire", "release")
    for base in type(inner).__mro__:
        if base.__module__ in ADAPTERS:
            return ADAPTERS[base.__module__](inner)
    return AwaitedLock(lock) if on_tasks else PlainLock(lock)
