"""A workload for `Both`: three versions of a program run side by side, with an old lock, both locks, or the new one."""

import contextlib
import math
from collections.abc import Generator
from dataclasses import dataclass
from typing import Any, Literal, cast

import redis.asyncio.lock
from redis.exceptions import LockNotOwnedError

from holdfast import aio
from holdfast.core.locks.lease import LeaseBase
from holdfast.errors import Unavailable

from ..host import Host
from ..scheduler import Process
from .application import Application, Attempt, SimulatedClient, count_under, expect
from .base import do_work

OLD, NEW = "lock:old", "lock:new"


@dataclass(slots=True)
class _Entry:
    """The holder of the old lock, as its server stores it."""

    token: bytes
    process: Process
    until: float


class ForeignLock(redis.asyncio.lock.Lock):
    """A lock of redis-py on a server of its own, which stalls and loses messages while there are faults.

    Nobody renews it. With ``timeout=None`` it never expires, and is freed only when its holder's process has died.
    """

    def __init__(self, host: Host, timeout: float | None) -> None:
        assert host.process is not None
        self.timeout, self._host, self._process, self._token = timeout, host, host.process, b""

    @property
    def entry(self) -> _Entry | None:
        """The server's entry, if this lock object is the holder."""
        entry = self._holder()
        return entry if entry is not None and entry.token == self._token else None

    def _holder(self) -> _Entry | None:
        entry: _Entry | None = self._host.environment.files.get(OLD)
        if entry is None or (entry.process.dead if entry.until == math.inf else entry.until <= self._now()):
            return None
        return entry

    def _now(self) -> float:
        return self._host.environment.scheduler.now

    async def _store(self, token: bytes, *, takes: bool = False, frees: bool = False) -> bool:
        """Take, extend or free the lock, and return whether the server did so."""
        host = self._host
        trouble = host.random.random() if not host.environment.calm else 1.0
        await host.environment.scheduler.rest(host.plan.ttl_s if 0.1 < trouble < 0.2 else 2 * host.plan.base_s)
        holder = self._holder()
        is_done = trouble > 0.05 and (takes if holder is None else holder.token == token)
        if is_done:
            until = math.inf if self.timeout is None else self._now() + self.timeout
            host.environment.files[OLD] = None if frees else _Entry(token, self._process, until)
        if trouble < 0.1:
            raise Unavailable("the old lock's server did not answer")
        return is_done

    async def acquire(self, blocking: Any = True, blocking_timeout: Any = None, token: Any = None, **_: Any) -> bool:
        give_up_at = math.inf if blocking_timeout is None else self._now() + blocking_timeout
        self._token = token
        while not await self._store(token, takes=True):
            if not blocking or self._now() >= give_up_at:
                return False
            await self._host.environment.scheduler.rest(self._host.plan.ttl_s / 5 * self._host.random.random())
        return True

    async def reacquire(self) -> Literal[True]:
        if not await self._store(self._token):
            raise LockNotOwnedError
        return True

    async def release(self) -> None:
        await self.do_release(self._token)

    async def do_release(self, expected_token: bytes) -> None:
        if not await self._store(expected_token, frees=True):
            raise LockNotOwnedError


class Migration(Application):
    """In each round a task is one version of the program. The old lock is redis-py's, or holdfast's by another name.

    A lock that `Both` leaves behind shows as an orphan, or stops the progress of the others.
    """

    protocol = "both"
    closes = 0.0  # a closed client stops retrying the release of the old lock
    interrupted_hooks = 0.05

    async def round(self, host: Host) -> bool:
        plan, random, client = host.plan, host.random, SimulatedClient(host)
        timeout_s = random.choice((None, None, 3 * plan.ttl_s * random.random()))
        new = client.lock("new", ttl_s=host.ttl_s(), timeout_s=timeout_s, renew=random.random() < 0.7)
        old: aio.Lock | ForeignLock
        if plan.seed // 2 % 2:
            old = ForeignLock(host, random.choice((plan.ttl_s, plan.ttl_s / 4)) if plan.seed // 4 % 2 else None)
        else:
            old = client.lock("old", ttl_s=host.ttl_s(), renew=random.random() < 0.5)
        match random.choice(("old", "both", "both", "new")):
            case "old" if isinstance(old, ForeignLock):
                return await _only_foreign(host, old)
            case "old":
                return await _only(host, cast(aio.Lock, old), OLD)
            case "new":
                return await _only(host, new, NEW)
            case _:
                return await _both(host, old, new)


async def _only(host: Host, lock: aio.Lock, key: str) -> bool:
    with Attempt(host, key) as attempt:
        async with lock as lease:
            with attempt.holding(lease) as held:
                await count_under(host, held)
    return attempt.succeeded


async def _only_foreign(host: Host, lock: ForeignLock) -> bool:
    token, acquired = host.new_id().encode(), False
    with contextlib.suppress(Unavailable):
        if acquired := await lock.acquire(blocking_timeout=host.plan.ttl_s, token=token):
            await do_work(host)
    while lock.entry is not None:
        with contextlib.suppress(Unavailable, LockNotOwnedError):
            await lock.release()
    return acquired


async def _both(host: Host, old: aio.Lock | ForeignLock, new: aio.Lock) -> bool:
    both, way = aio.Both(old, new), host.random.choice(("with", "with", "acquire", "try"))
    with Attempt(host, NEW) as attempt:
        if way == "with":
            async with both as lease:
                with attempt.holding(lease) as held, _holding_old(host, old):
                    await count_under(host, held)
                if host.random.random() < 0.2 and lease.is_held:
                    attempt.may_misuse = True  # if this fails, the end of the block has nothing to release
                    await both.release()
                    await both.acquire()
        elif (taken := await (both.acquire() if way == "acquire" else both.try_acquire())) is not None:
            try:
                with attempt.holding(taken) as held, _holding_old(host, old):
                    await count_under(host, held)
            finally:
                await both.release()
    # The old lock expires if the work takes long, and a repeated round would fail in the same way.
    return attempt.acquired


@contextlib.contextmanager
def _holding_old(host: Host, old: aio.Lock | ForeignLock) -> Generator[None]:
    """Check that the old lock is held, now that `Both` has returned. If it is holdfast's, record its lease."""
    if isinstance(old, ForeignLock):
        expect(host, old.entry, "Both holds the old lock when it returns")
        yield
        return
    leases = host.session.held_leases.leases(old._spec.key)
    expect(host, leases, "Both holds the old lock when it returns")
    # The lease is recorded later than it was acquired, so its token would seem to be out of order.
    with Attempt(host, OLD).holding(cast(LeaseBase, leases[-1]), token=False) if leases else contextlib.nullcontext():
        yield
