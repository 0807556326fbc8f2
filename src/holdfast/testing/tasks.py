"""A fake holdfast client for testing asyncio code, and the simulated clock that it runs on."""

import asyncio
from collections.abc import Awaitable, Coroutine, Mapping, Sequence
from contextvars import Context
from datetime import timedelta
from typing import Any, override

from .. import aio
from .._runtime.asyncio_tasks import AsyncioRuntime, TaskMailbox
from .._runtime.interface import Mailbox
from .._util.clock import in_seconds, monotonic, wall
from ..contract import Request
from ..core.claim_state import ClaimState
from ..core.locks.lease import LeaseBase
from ..core.locks.options import Name
from ..core.session import Session
from ..errors import Misuse
from ..hooks import Hook
from ..model import NEVER_S, Signal
from ..sync import whoami
from .engine import ScriptedEngine, awaits_rate_limit, make_losable, take_away, take_away_named

START_S = 1_000_000.0
LEAST_SLEEP_S = 0.001
"""Every sleep lasts at least this long, or a loop of sleeps of 0 seconds would never let time pass."""

REAL_S = 1.0
"""How many real seconds a waiting task gives others to wake it, before it advances the clock itself."""

IDLE_REAL_S = 0.01
"""The same for a pause of `Share.run`. With 0, an idle consumer would spin, and race the clock ahead of its test."""

QUIET_ITERATIONS = 20
"""How many iterations of the event loop must pass without a use of the client before the clock moves on."""

MAX_ITERATIONS = 20_000


class FakeTaskMailbox(TaskMailbox):
    """A mailbox whose task the simulated clock can also wake without a signal."""

    __slots__ = ()

    @property
    def is_empty(self) -> bool:
        return not self._signals

    def wake(self) -> None:
        self._wake()


class AsyncClock:
    """The simulated clock of an asyncio test. Leases, renewals and timeouts follow it, and `advance` moves it.

    So that a test does not hang, the clock also moves by itself in three cases:

    - holdfast sleeps before retrying a request.
    - A task is in a wait that has a timeout, and one second of real time has passed. The clock then skips ahead until
      that wait ends, firing any earlier timers in order.
    - `Share.run` pauses, and 10 ms of real time have passed.

    A wait for a rate limit counts as a wait with a timeout.
    """

    def __init__(self) -> None:
        self._now = START_S
        self._waits: dict[object, tuple[FakeTaskMailbox, float]] = {}
        self._steps = 0
        self._is_advancing = False
        self._is_stepping = False

    def now(self) -> float:
        """Return the simulated time in seconds. Only the difference between two results has a meaning."""
        return self._now

    async def advance(self, seconds: float | timedelta) -> None:
        """Move the simulated clock forward by ``seconds``.

        First, all other tasks get to run until they have to wait for something. Then all renewals, expiries and
        timeouts in that period happen in chronological order, before this method returns.

        Only one task at a time may call this.
        """
        seconds = in_seconds(seconds)
        if not seconds >= 0:
            raise Misuse(f"the simulated clock cannot go back: seconds must be 0 or more, not {seconds!r}")
        until = self._now + seconds
        self._is_advancing = True
        try:
            await self._settle()
            while (alarm := self._next_alarm()) <= until:
                self._set(alarm)
                await self._settle()
            self._set(until)
            await self._settle()
        finally:
            self._is_advancing = False

    def use(self) -> None:
        """Note that a task is still busy. The clock advances only once all are quiet."""
        self._steps += 1

    async def wait(
        self, mailbox: FakeTaskMailbox, deadline: float, moves_after_s: float, *, ends_by_time: bool = False
    ) -> Signal | None:
        """Return the next signal, or None at ``deadline``. After ``moves_after_s`` real seconds, advance the clock.

        A wait without a deadline advances the clock only if it ``ends_by_time``.
        """
        wait = object()
        self._waits[wait] = mailbox, deadline
        self._steps += 1
        moves_at = monotonic() + (moves_after_s if deadline < NEVER_S or ends_by_time else NEVER_S)
        try:
            while mailbox.is_empty and self._now < deadline:
                left_s = moves_at - monotonic()
                if left_s > 0 or self._is_advancing or self._is_stepping:
                    signal = await mailbox.get(None if left_s == NEVER_S else max(left_s, 0.001))
                    if signal is not None:
                        return signal
                else:
                    await self._step(mailbox, deadline)
                    if self._next_alarm() == NEVER_S:
                        moves_at = monotonic() + REAL_S  # no timer is set, so only another task can end the wait
            return None if mailbox.is_empty else await mailbox.get(0.0)
        finally:
            del self._waits[wait]
            self._steps += 1

    async def _step(self, mailbox: FakeTaskMailbox, deadline: float) -> None:
        self._is_stepping = True
        try:
            await self._settle(gives_way=True)
            still_waits = mailbox.is_empty and self._now < deadline
            if still_waits and not self._is_advancing and (alarm := self._next_alarm()) < NEVER_S:
                self._set(alarm)
        finally:
            self._is_stepping = False

    async def _settle(self, *, gives_way: bool = False) -> None:
        """Wait until all tasks are idle. With ``gives_way``, stop when `advance` begins, since that keeps them busy."""
        quiet = 0
        for _ in range(MAX_ITERATIONS):
            steps = self._steps
            await asyncio.sleep(0)
            quiet = quiet + 1 if steps == self._steps else 0
            if quiet == QUIET_ITERATIONS or (gives_way and self._is_advancing):
                return
        raise TimeoutError(
            "the simulated clock cannot advance until all tasks are idle, but tasks were still using the "
            f"client after {MAX_ITERATIONS} iterations of the event loop; look for a loop that calls the "
            "client without pausing"
        )

    def _next_alarm(self) -> float:
        return min((deadline for _, deadline in self._waits.values()), default=NEVER_S)

    def _set(self, now: float) -> None:
        self._now = max(self._now, now)
        self._steps += 1
        for mailbox, deadline in self._waits.values():
            if deadline <= self._now:
                mailbox.wake()


class FakeTasks(AsyncioRuntime):
    """The asyncio runtime on a simulated clock. Its random numbers are always 0.5."""

    def __init__(self, engine: ScriptedEngine, clock: AsyncClock) -> None:
        super().__init__(engine.async_link(), clock.now)
        self._clock = clock
        self.claim_states: Mapping[str, ClaimState] = {}

    random = staticmethod(lambda: 0.5)

    @override
    def wall(self) -> float:
        return wall() + self.now() - START_S

    @override
    def mailbox(self) -> FakeTaskMailbox:
        return FakeTaskMailbox(self._loop, self._thread_id)

    @override
    async def sleep(self, delay_s: float) -> None:
        await self._clock.wait(self.mailbox(), self.now() + max(delay_s, LEAST_SLEEP_S), 0.0)

    @override
    async def call[T](self, request: Request[T], timeout_s: float) -> T:
        self._clock.use()
        return await super().call(request, timeout_s)

    @override
    async def wait_signal(self, mailbox: Any, deadline: float) -> Signal | None:
        task = asyncio.current_task()
        # A batch's task runs the test's own function, whose timeouts have to expire like those of the test.
        ours = task is not None and task in self._background and task.get_name() != "holdfast-batch"
        ends_by_time = deadline == NEVER_S and awaits_rate_limit(self.claim_states, mailbox)
        return await self._clock.wait(mailbox, deadline, NEVER_S if ours else REAL_S, ends_by_time=ends_by_time)

    async def wait_idle(self, mailbox: Any, deadline: float) -> None:
        await self._clock.wait(mailbox, deadline, IDLE_REAL_S)

    @override
    def wait_throttled(self, mailbox: Any, deadline: float) -> Awaitable[object]:
        return self.wait_signal(mailbox, deadline)

    @override
    def spawn(
        self, protocol: Coroutine[Any, Any, None], name: str, context: Context | None = None
    ) -> asyncio.Task[None] | None:
        self._clock.use()
        return super().spawn(protocol, name, context)


class AsyncFakeSession(Session):
    """A session whose leases have the method ``lose()``, and whose consumers pause only briefly."""

    runtime: FakeTasks

    @override
    async def wait_idle(self, mailbox: Mailbox, deadline: float) -> None:
        await self.runtime.wait_idle(mailbox, deadline)

    @override
    async def give_way(self) -> None:
        await asyncio.sleep(0)

    @override
    def release_if_collected(self, claim_state: ClaimState, handle: object) -> None:
        super().release_if_collected(claim_state, handle)
        make_losable(handle)


class AsyncFakeClient(aio.Client):
    """An asyncio client for tests, which keeps its locks in memory and uses a simulated clock.

    Call ``client.clock.advance`` to move time forward, and ``client.engine.unavailable`` to simulate a server outage.
    """

    __slots__ = ("clock", "engine")  # so that a mock of this class has them

    def __init__(
        self, engine: ScriptedEngine, clock: AsyncClock, patience_s: float | None, hooks: Sequence[Hook]
    ) -> None:
        super().__init__(engine, patience_s=patience_s, hooks=hooks)
        self.engine = engine
        self.clock = clock
        self._others: list[AsyncFakeClient] = []

    @override
    def _new_session(self) -> Session:
        runtime = FakeTasks(self.engine, self.clock)
        session = AsyncFakeSession(self.engine, runtime, patience_s=self._patience_s, owner=whoami(), hooks=self._hooks)
        runtime.claim_states = session.claim_states
        return session

    def other(self) -> AsyncFakeClient:
        """Return a second client, to play the part of another process in a test.

        Both clients share the same in-memory locks and simulated clock. Closing this client also closes the new one.
        """
        self._others.append(AsyncFakeClient(self.engine, self.clock, self._patience_s, self._hooks))
        return self._others[-1]

    def lose(self, lease: LeaseBase | Name) -> None:
        """Simulate the loss of a lock: the holder of ``lease`` loses it, as if evicted by the server.

        A name, or an address such as ``lock:report``, stands for all leases that this client holds on it. Raises
        `Misuse` if there are none. ``lease.lose()`` works too, but type checkers do not know that method.
        """
        if isinstance(lease, str | tuple):
            take_away_named(self.session, lease)
        else:
            take_away(lease)

    @override
    async def aclose(self) -> None:
        for other in self._others:
            await other.aclose()
        await super().aclose()


def new_client(patience_s: float | None, hooks: Sequence[Hook]) -> AsyncFakeClient:
    clock = AsyncClock()
    return AsyncFakeClient(ScriptedEngine(clock.now), clock, patience_s, hooks)
