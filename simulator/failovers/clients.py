"""The real client on the real link to a Sentinel service, and the work that it does."""

import asyncio
import contextlib
from collections.abc import Callable
from functools import partial
from random import Random
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import patch

from holdfast.core import cell as cells
from holdfast.core.claim_state import ClaimState
from holdfast.core.locks import lease as leases
from holdfast.core.locks.options import QUEUE, LockSpec
from holdfast.core.session import Session
from holdfast.engines.redis import async_links
from holdfast.engines.redis.engine import RedisEngine
from holdfast.engines.redis.sentinel import AsyncSentinelLink
from holdfast.errors import AcquireTimeout, LeaseLost, OutcomeUnknown, StaleToken, Unavailable
from holdfast.model import Turnstile

from ..backends.event_loop import EventLoop
from ..backends.green_threads import Threads
from ..clocks import Clock
from ..runtime import SimulatedRuntime
from ..scheduler import Process, Scheduler
from .network import Network

TTL_S = 8.0

WRITE_S = 0.05
"""How often a job without further work looks whether its write has ended."""

EXPECTED = (AcquireTimeout, LeaseLost, OutcomeUnknown, StaleToken, Unavailable)
"""The errors that faults and rivals cause in a correct program."""


class _Loop(EventLoop):
    """An event loop that knows its machine, so that the network knows who connects."""

    machine: str


def connecting_through(network: Network) -> contextlib.AbstractContextManager[object]:
    """Let the links that are made in this block open simulated connections."""

    async def open_connection(*arguments: Any) -> Any:
        return await network.open(cast(_Loop, asyncio.get_running_loop()).machine, *arguments)

    return patch.object(async_links, "open_connection", open_connection)


class Client:
    """One process on the machine ``name``. ``note`` records an event."""

    def __init__(
        self, name: str, url: str, scheduler: Scheduler, clock: Clock, random: Random, note: Callable[..., None]
    ) -> None:
        self.process = Process()
        self._clock = clock
        self._note = partial(note, who=name)
        engine = RedisEngine(url, now=clock.now)
        engine.continuity._now = clock.now
        link = cast(AsyncSentinelLink, engine.async_link())
        loop = _Loop(Threads(scheduler, self.process, clock, lambda: 0.0), lambda _: False)
        loop.machine = name
        methods = ("call", "call_many", "listen", "watch", "unwatch")
        in_loop = SimpleNamespace(inbox=link.inbox, **{key: partial(loop.run, getattr(link, key)) for key in methods})
        self._runtime = SimulatedRuntime(scheduler, self.process, clock, cast(Any, in_loop), random)
        self._session = Session(engine, cast(Any, self._runtime), patience_s=None, owner=name)

    def start_job(self, id: str, key: str, *, after_s: float = 0.0, work_s: float = 0.0, timeout_s: float) -> None:
        """Acquire a lock in the background, add ``id`` to its cell, work, and release the lock."""
        self._runtime.spawn(self._job(id, key, after_s, work_s, timeout_s), "job")

    async def _job(self, id: str, key: str, after_s: float, work_s: float, timeout_s: float) -> None:
        await self._runtime.sleep(after_s)
        session = self._session
        claim_state = leases.new_claim_state(session, LockSpec(Turnstile("lock", key, 1), ttl_s=TTL_S))
        lease = leases.LeaseBase(session, claim_state)
        with contextlib.suppress(*EXPECTED):
            await leases.acquire(session, claim_state, QUEUE, timeout_s)
            self._note("own", key=key, id=id)
            writing = self._runtime.spawn(self._append(id, key, claim_state), "write")
            ends_at = self._clock.now() + work_s
            # Like blocking code, the work relies on the lease until its deadline, even if the client learns of a loss.
            while lease.is_held and (self._clock.now() < ends_at or not writing.done):
                until = max(ends_at, self._clock.now() + WRITE_S)
                await self._runtime.sleep(min(until, claim_state.validity.deadline) - self._clock.now())
            self._note("lost", key=key, id=id)
            await session.release(claim_state)

    async def _append(self, id: str, key: str, claim_state: ClaimState) -> None:
        with contextlib.suppress(*EXPECTED):
            opening = await cells.open_cell(self._session, key, claim_state)
            ids = (opening.value or b"").decode().split()
            self._note("read", key=key, id=id, ids=ids)
            await cells.put(self._session, opening, " ".join([*ids, id]).encode(), ())
            self._note("written", key=key, id=id)
