"""One call of each recipe, as an application makes it."""

from typing import Any

from holdfast import aio
from holdfast.errors import HoldfastError
from holdfast.model import Turnstile

from ..checks.comes_back import SERVED
from ..host import Host, Interrupted
from ..scheduler import Task
from ..workloads.application import SimulatedClient
from .scene import PERIOD_S, Stream

NOTHING = "None"
SKIPPED = "a skipped job"
BUSY = ("AcquireTimeout", "RateLimited", NOTHING, SKIPPED)
"""The outcomes that say that the lock was taken."""


def lock_of(host: Host, turnstile: Turnstile, weight: int, **options: Any) -> aio.Lock:
    """Return the lock, semaphore or side of a read-write lock that makes claims of this weight."""
    client = SimulatedClient(host)
    options["ttl_s"] = host.plan.ttl_s
    lock: aio.Lock
    if turnstile.kind == "lock":
        lock = client.lock(turnstile.name, **options)
    elif turnstile.kind == "semaphore":
        lock = client.semaphore(turnstile.name, turnstile.capacity, weight, **options)
    else:
        sides = client.rwlock(turnstile.name, **options)
        lock = sides.read() if weight == 1 else sides.write()
    return lock


class Caller:
    """The call of a stream that has this ``number``."""

    def __init__(self, host: Host, stream: Stream, number: int) -> None:
        self._host = host
        self._stream = stream
        self._number = number
        self._timeout_s = None if stream.manner in ("cancel", "try") else stream.timeout_s
        self._is_waiting = True

    async def call(self) -> str:
        """Make the call, and return its outcome."""
        scheduler = self._host.environment.scheduler
        if self._stream.manner == "cancel":
            scheduler.at(scheduler.now + self._stream.timeout_s, self._host.process, self._cancel, scheduler.task)
        use = {"rate": self._pass_limit, "once": self._run_once}.get(self._stream.recipe, self._use_lock)
        try:
            return await use()
        except (HoldfastError, Interrupted) as error:
            return type(error).__name__
        finally:
            self._is_waiting = False

    def _cancel(self, task: Task) -> None:
        if self._is_waiting:
            task.interrupt(Interrupted())

    async def _work(self) -> str:
        self._is_waiting = False
        await self._host.runtime.sleep(self._stream.hold_s)
        return SERVED

    async def _pass_limit(self) -> str:
        stream = self._stream
        limit = SimulatedClient(self._host).rate_limit(stream.name(self._number), stream.permits, PERIOD_S)
        if stream.manner == "try":
            return SERVED if await limit.take() else NOTHING
        await limit.wait(timeout_s=self._timeout_s)
        return SERVED

    async def _run_once(self) -> str:
        key = self._stream.name(self._number)
        once = SimulatedClient(self._host).once(
            key, transaction=False, timeout_s=self._timeout_s, ttl_s=self._host.plan.ttl_s
        )
        return await once.call(self._work)

    async def _use_lock(self) -> str:
        stream = self._stream
        lock = lock_of(
            self._host,
            stream.turnstile(self._number),
            stream.weight(self._number),
            timeout_s=self._timeout_s,
            on_busy="skip" if stream.manner == "skip" else "wait",
            strategy=stream.strategy,
            payload=b"%d" % self._number if stream.has_payloads else b"",
        )
        if stream.manner == "skip":
            return await lock(self._work)() or SKIPPED
        lease = await (lock.try_acquire() if stream.manner == "try" else lock.acquire())
        if lease is None:
            return NOTHING
        await self._work()
        await lease.release()
        return SERVED
