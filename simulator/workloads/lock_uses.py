"""A workload that uses a lock in all the ways that the API has: blocks, calls and decorators, with any options."""

import contextlib
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, cast

from holdfast import aio
from holdfast.contract import Capabilities
from holdfast.core.locks.lease import LeaseBase
from holdfast.core.locks.waiting import Spin
from holdfast.errors import LeaseLost, Misuse
from holdfast.model import NEVER_S, UNBOUNDED

from ..host import Held, Host
from ..plan import Plan
from . import defaults
from .application import EXPECTED, Application, Attempt, SimulatedClient, count_under, expect
from .base import do_work


class LockUses(Application):
    """In each round a task draws the options of a lock, and one of the `Use` methods."""

    protocol = "lock-uses"
    idles = False  # a kept lease would be renewed for hours
    closes = 1.0  # an open client would keep its sticky locks
    interrupted_hooks = 0.1

    async def round(self, host: Host) -> bool:
        use = Use(host)
        way = host.random.choice(
            (use.block, use.calls, use.decorated, use.nested, use.block_inside, use.stuck, use.handed_to_a_task)
        )
        with use.attempt:
            await way()
        return use.attempt.acquired


class Use:
    """One use of a mutex, with options that are drawn at random."""

    def __init__(self, host: Host) -> None:
        plan, random = host.plan, host.random
        self._host, self._name = host, host.key()
        self._options: dict[str, Any] = {
            "ttl_s": host.ttl_s(),
            "timeout_s": random.choice((None, None, 0.0, 3 * plan.ttl_s * random.random())),
            "on_unsure": random.choice(("pass", "raise")),
            "cancel_on_lost": random.random() < 0.7,
            "renew": random.random() < 0.9,
        }
        if plan.seed // 2 % 2 and random.random() < 0.8:
            self._options |= {"sticky": True, "batch_s": random.choice((None, plan.work_s))}
        elif random.random() < 0.2:
            self._options |= {"strategy": Spin(), "timeout_s": 20 * plan.base_s}
        self.attempt = Attempt(host, f"lock:{self._name}")

    def _lock(self, name: str = "", **options: Any) -> aio.Lock:
        written = defaults.as_written(self._host, self._options | options, defaults.LOCK)
        lock: aio.Lock = SimulatedClient(self._host).lock(name or self._name, **written)
        return lock

    async def _work(self, held: Held) -> None:
        """Work under a lease. Then check that it tells the same story in all its ways."""
        host, lease = self._host, held.lease
        await count_under(host, held)
        state = lease.state
        expect(host, lease.is_held == (lease.remaining_s > 0) == (state != "LOST"), "a lease agrees with itself")
        try:
            lease.ensure_held()
            has_passed = True
        except LeaseLost:
            has_passed = False
        may_pass = state == "HELD" or (state == "UNSURE" and self._options["on_unsure"] == "pass")
        expect(host, has_passed == may_pass, "ensure_held() follows the lease's state", lease=repr(lease))

    async def block(self) -> None:
        """Work in an ``async with`` block. Sometimes release the lock in between, and acquire it again."""
        host, lock = self._host, self._lock()
        async with lock as lease:
            with self.attempt.holding(lease) as held:
                await self._work(held)
            if host.random.random() < 0.3 and lease.is_held:
                self.attempt.may_misuse = True  # if this fails, the end of the block has nothing to release
                await lock.release()
                lease = await lock.acquire()
                self.attempt.may_misuse = False
        expect(host, not lease.is_held, "a lease ends with its block")

    async def calls(self) -> None:
        """Acquire the lock, perhaps without waiting, and release it through the lock or through the lease."""
        host, lock = self._host, self._lock()
        lease = await (lock.acquire() if host.random.random() < 0.5 else lock.try_acquire())
        if lease is None:
            return
        try:
            with self.attempt.holding(lease) as held:
                await self._work(held)
        finally:
            await self._release(lease, host.random.choice((lock.release, lease.release)))

    async def _release(self, lease: aio.Lease, release: Callable[[], Awaitable[None]]) -> None:
        was_lost = lease.state == "LOST"
        await release()
        expect(self._host, not was_lost, "the release of a lost lease raises LeaseLost")
        expect(self._host, lease.state == "RELEASED", "a lease is released when release() returns")

    async def decorated(self) -> None:
        """Call a decorated function, whose argument names the lock."""
        host = self._host

        async def work(use: Use, name: str) -> str:
            key = use._lock()._spec.key
            lease = next(reversed(host.session.held_leases.by_key[key][host.runtime.thread_or_task()])).lease
            expect(host, lease, "a decorated function holds the lock that its argument names")
            with use.attempt.holding(cast(LeaseBase, lease)) as held:
                await use._work(held)
            return name

        lock = self._lock("{name}", on_busy=host.random.choice(("wait", "skip", "raise")))
        result = await lock(host.random.choice((partial(work, self), work.__get__(self))))(self._name)
        expect(host, (result == self._name) == self.attempt.acquired, "only a skipped call returns None")

    async def nested(self) -> None:
        """Acquire the lock again while holding it. That is free if it is reentrant, and refused otherwise."""
        host, is_reentrant = self._host, self._host.random.random() < 0.6
        lock = self._lock(reentrant=is_reentrant)
        async with lock as lease:
            with self.attempt.holding(lease) as held:
                await do_work(host)
                if lease.is_held and not is_reentrant:
                    await _expect_misuse(host, lock.__aenter__, "a holder that would wait for itself is refused")
                elif lease.is_held:
                    async with lock as inner:
                        claims = {one._claim_state for one in (inner, lease, await lock.acquire())}
                        expect(host, len(claims) == 1, "a reentrant lock shares its claim")
                        await lock.release()
                        await inner.release()
                    expect(host, lease.is_held, "only the outermost release frees a reentrant lock")
                await self._work(held)

    async def block_inside(self) -> None:
        """Acquire a reentrant lock, enter and leave a block of it, and work on."""
        lock = self._lock(reentrant=True)
        lease = await lock.acquire()
        try:
            with self.attempt.holding(lease) as held:
                if lease.is_held:
                    async with lock:
                        await do_work(self._host)
                await self._work(held)
        finally:
            await self._release(lease, lock.release)

    async def stuck(self) -> None:
        """Hold the lock for longer than ``max_hold_s``."""
        host, plan = self._host, self._host.plan
        max_hold_s = plan.ttl_s * host.random.choice((0.1, 0.5, 1.5))
        async with self._lock(max_hold_s=max_hold_s) as lease:
            with self.attempt.holding(lease):
                await lease.wait_lost(max_hold_s + 2 * plan.ttl_s)
                expect(host, not lease.is_held, "a lease ends after max_hold_s", key=self.attempt.key)

    async def handed_to_a_task(self) -> None:
        """Let a task acquire the lock and end. Work under its lease, and let a third task release the lock."""
        host, lock, runtime = self._host, self._lock(), self._host.runtime
        leases: list[aio.Lease] = []

        async def acquire() -> None:
            with contextlib.suppress(*EXPECTED):
                leases.append(await lock.acquire())

        async def release() -> None:
            # If several tasks left the lock behind, `lock.release()` might pick the lease of another one.
            with contextlib.suppress(*EXPECTED):
                await (lock.release() if leases[0].is_held and host.plan.tasks == 1 else leases[0].release())

        try:
            await runtime.shield(acquire(), NEVER_S)
            if leases and leases[0].is_held:
                with self.attempt.holding(leases[0]) as held:
                    await self._work(held)
        finally:
            if leases:
                await runtime.shield(release(), NEVER_S)


class ReadersAgain(Application):
    """Holders of a read-write lock ask for it again. They get it at once or are refused, and never wait for ever."""

    protocol = "rwlock-uses"

    @classmethod
    def runs_on(cls, engine: Capabilities) -> bool:
        return engine.weighted

    def capacity(self, plan: Plan) -> int:
        return UNBOUNDED

    async def round(self, host: Host) -> bool:
        name, random = host.key(), host.random.random
        rwlock, writes = SimulatedClient(host).rwlock(name, ttl_s=host.ttl_s()), random() < 0.4
        first, other = (rwlock.write(), rwlock.read()) if writes else (rwlock.read(), rwlock.write())
        with Attempt(host, f"rwlock:{name}", UNBOUNDED if writes else 1) as attempt:
            async with first as lease:
                with attempt.holding(lease) as held:
                    await (count_under(host, held) if writes else do_work(host))
                    if lease.is_held:
                        await _expect_misuse(host, other.acquire, "a holder cannot wait for the lock's other side")
                    if lease.is_held and not writes:
                        with contextlib.suppress(Misuse):  # a writer waits
                            async with first:
                                await do_work(host)
        return attempt.succeeded


async def _expect_misuse(host: Host, call: Callable[[], Awaitable[object]], promise: str) -> None:
    try:
        await call()
    except Misuse:
        expect(host, True, promise)
    else:
        expect(host, False, promise)
