"""A fake client for testing blocking code, and the simulated clock that it runs on."""

import contextlib
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Coroutine, Generator, Mapping, Sequence
from contextvars import Context, copy_context
from datetime import timedelta
from typing import Any, override

from .. import model, sync
from .._insides import other_stacks
from .._runtime.threads import ThreadRuntime, drive
from .._util.clock import in_seconds, monotonic, wall
from .._util.contexts import BackgroundThread, in_context
from .._util.worker_threads import WorkerThreads
from ..contract import Request
from ..core.claim_state import ClaimState
from ..core.locks.lease import LeaseBase
from ..core.locks.options import Name
from ..core.session import Session
from ..errors import Misuse
from ..hooks import Hook
from ..model import NEVER_S, Signal
from .blocked import BlockedThreads
from .engine import ScriptedEngine, awaits_rate_limit, make_losable, take_away, take_away_named

START_S = 1_000_000.0
LEAST_SLEEP_S = 0.001
"""Every sleep lasts at least this long, or a loop of sleeps of 0 seconds would never let time pass."""

REAL_S = 1.0
"""How many real seconds a waiting thread gives others to wake it, before it advances the clock itself."""

STUCK_S = 10.0
"""How many real seconds the clock waits for all threads to block or finish, before it raises `TimeoutError`."""


class FakeThreadMailbox:
    """A mailbox that wakes its thread through the clock's condition."""

    __slots__ = ("_changed", "signals")

    def __init__(self, changed: threading.Condition) -> None:
        self._changed = changed
        self.signals: deque[Signal] = deque()

    def post(self, signal: Signal) -> None:
        with self._changed:
            self.signals.append(signal)
            self._changed.notify_all()

    def begin_wait(self) -> None:
        """Drop old signals, so that only a new one ends the next wait."""
        self.signals.clear()


class Clock:
    """The simulated clock of a test. Leases, renewals and timeouts follow it, and `advance` moves it.

    The clock also moves by itself in three cases:

    - holdfast sleeps before retrying a request, for example to an unavailable server.
    - The test's own thread waits with a timeout, and no other thread is running that could call `advance`.
    - Any thread of the test waits with a timeout, and one second of real time has passed.

    A wait for a rate limit counts as a wait with a timeout.

    A wait without a timeout does not move the clock, because the test may still release the lock. To wait until a lease
    expires, pass a timeout or call `advance`. Call `Share.run` in the test's own thread, where its pauses take no real
    time.
    """

    def __init__(self) -> None:
        self.changed = threading.Condition()
        self._now = START_S
        self._waits: dict[threading.Thread, tuple[FakeThreadMailbox, float]] = {}
        self._spawned: weakref.WeakSet[threading.Thread] = weakref.WeakSet()
        self._users: weakref.WeakSet[threading.Thread] = weakref.WeakSet()
        self._test = threading.current_thread()
        self._moving = False
        self._blocked = BlockedThreads()

    def now(self) -> float:
        """Return the simulated time in seconds. Only the difference between two results has a meaning."""
        return self._now

    def advance(self, seconds: float | timedelta, *, waiters: int = 0) -> None:
        """Move the simulated clock forward by ``seconds``.

        All renewals, expiries and timeouts in that period happen in order, before this method returns. They may wake
        threads of the test. Each such thread gets up to one real second to finish or block again.

        If the test has just started threads, pass their number as ``waiters``. The clock then moves only once that many
        threads are waiting for a lock or for simulated time.
        """
        seconds = in_seconds(seconds)
        if not seconds >= 0:
            raise Misuse(f"the simulated clock cannot go back: seconds must be 0 or more, not {seconds!r}")
        with self.changed:
            self._await(lambda: not self._moving and self._waiting_users() >= waiters, f"{waiters} waiting threads")
            until = self._now + seconds
            with self._move():
                self._settle()
                while (alarm := self._next_alarm()) <= until:
                    self._set(alarm)
                    self._settle()
                self._set(until)
                self._settle()

    def use(self) -> None:
        """Register the current thread. The clock advances only while all registered threads are blocked.

        A thread of the test that has run its own code for one real second counts as blocked too.
        """
        self._users.add(threading.current_thread())

    def wait(
        self,
        mailbox: FakeThreadMailbox,
        deadline: float,
        moves_after_s: float | None = None,
        *,
        ends_by_time: bool = False,
    ) -> Signal | None:
        """Return the next signal, or None at ``deadline``. After ``moves_after_s`` real seconds, advance the clock.

        A wait without a deadline advances the clock only if it ``ends_by_time``.
        """
        with self.changed, self._waiting(mailbox, deadline) as me:
            if moves_after_s is None:
                moves_after_s = self._patience_s(me)
            moves_at = monotonic() + (moves_after_s if deadline < NEVER_S or ends_by_time else NEVER_S)
            while self._is_idle(me):
                left_s = moves_at - monotonic()
                if left_s > 0 or self._moving:
                    self.changed.wait(None if left_s == NEVER_S else max(left_s, 0.001))
                    continue
                with self._move():
                    self._settle()
                    if self._is_idle(me) and (alarm := self._next_alarm()) < NEVER_S:
                        self._set(alarm)
                    elif self._is_idle(me):
                        moves_at = monotonic() + REAL_S  # no timer is set, so only another thread can end the wait
            return mailbox.signals.popleft() if mailbox.signals else None

    @contextlib.contextmanager
    def joining(self) -> Generator[FakeThreadMailbox]:
        """Let the clock advance while the block joins a worker thread.

        The caller counts as idle only while the yielded mailbox is empty. So the worker must call ``begin_wait()`` when
        it starts, and ``post()`` when it ends.
        """
        mailbox = FakeThreadMailbox(self.changed)
        mailbox.post(Signal(model.NUDGE))
        with self._waiting(mailbox, NEVER_S):
            yield mailbox

    def start(self, thread: threading.Thread) -> None:
        """Start and register one of holdfast's background threads."""
        with self.changed:
            thread.start()
            self._spawned.add(thread)
            # The renewer's calls run one after the other, so that a test takes the same steps every time.
            is_started_by_holdfast = threading.current_thread() in self._spawned
            until = monotonic() + (REAL_S if is_started_by_holdfast else 0.0)
            while thread.is_alive() and not self._is_idle(thread) and monotonic() < until:
                self.changed.wait(0.0005)

    def _start_user(self, thread: threading.Thread) -> None:
        """Start a thread that runs the test's own code, and so may block on something other than this clock."""
        with self.changed:
            thread.start()
            self._users.add(thread)

    @contextlib.contextmanager
    def _waiting(self, mailbox: FakeThreadMailbox, deadline: float) -> Generator[threading.Thread]:
        me = threading.current_thread()
        with self.changed:
            self._users.add(me)
            self._waits[me] = mailbox, deadline
            self.changed.notify_all()
        try:
            yield me
        finally:
            with self.changed:
                del self._waits[me]

    def _patience_s(self, me: threading.Thread) -> float:
        """Return for how many real seconds a waiting thread leaves the clock to others."""
        if me in self._spawned:
            return NEVER_S
        others = [user for user in self._users if user.is_alive() and user is not me and user not in self._spawned]
        # If all other threads of the test wait for the clock too, none of them can call `advance`.
        is_last_to_wait = me is self._test and all(user in self._waits for user in others)
        return 0.0 if is_last_to_wait else REAL_S

    def _waiting_users(self) -> int:
        return sum(self._is_idle(thread) and thread not in self._spawned for thread in self._waits)

    def _is_idle(self, thread: threading.Thread) -> bool:
        if thread not in self._waits:
            return False
        mailbox, deadline = self._waits[thread]
        return not mailbox.signals and self._now < deadline

    def _busy(self) -> threading.Thread | None:
        """Return another thread that uses holdfast and still runs, or None."""
        frames = other_stacks.top_frames()
        for thread in {*self._users, *self._spawned} - {threading.current_thread()}:
            if self._is_idle(thread):
                self._blocked.forget(thread)
            elif thread.is_alive():
                frame = frames.get(thread.ident or 0)
                runs_holdfast = thread in self._spawned or other_stacks.is_within(frame, drive)
                if runs_holdfast or not self._blocked.has(thread, frame):
                    return thread
        return None

    # From here on, the caller must hold `changed`.

    @contextlib.contextmanager
    def _move(self) -> Generator[None]:
        self._moving = True
        try:
            yield
        finally:
            self._moving = False
            self.changed.notify_all()

    def _settle(self) -> None:
        """Wait until all other threads that use holdfast have blocked or ended."""
        self._await(lambda: self._busy() is None, "the threads to come to rest")

    def _await(self, settled: Callable[[], bool], what: str) -> None:
        give_up_at = monotonic() + STUCK_S
        while not settled():
            if monotonic() > give_up_at:
                raise TimeoutError(
                    f"cannot advance the simulated clock: gave up after waiting {STUCK_S:g} real seconds for "
                    f"{what}; this thread is still running: {self._busy()}"
                )
            # Nothing notifies this thread when another thread ends, so the timeout is short.
            self.changed.wait(0.0005)

    def _next_alarm(self) -> float:
        return min((deadline for _, deadline in self._waits.values()), default=NEVER_S)

    def _set(self, now: float) -> None:
        self._now = max(self._now, now)
        self.changed.notify_all()


class FakeThreads(ThreadRuntime):
    """The thread runtime on a simulated clock. Its random numbers are always 0.5."""

    def __init__(self, engine: ScriptedEngine, clock: Clock) -> None:
        super().__init__(engine.blocking_link(), clock.now)
        self._clock = clock
        # No thread stays idle, since the clock could not tell it from one whose function may still call `advance`.
        self.batch_threads = WorkerThreads("holdfast-batch", idle_s=0.0, start=clock._start_user)  # pyright: ignore[reportPrivateUsage]
        self.claim_states: Mapping[str, ClaimState] = {}

    random = staticmethod(lambda: 0.5)

    @override
    def wall(self) -> float:
        return wall() + self.now() - START_S

    @override
    def mailbox(self) -> FakeThreadMailbox:  # type: ignore[override]
        return FakeThreadMailbox(self._clock.changed)

    @override
    async def sleep(self, delay_s: float) -> None:
        self._clock.wait(self.mailbox(), self.now() + max(delay_s, LEAST_SLEEP_S), moves_after_s=0.0)

    @override
    async def call[T](self, request: Request[T], timeout_s: float) -> T:
        self._clock.use()
        return await super().call(request, timeout_s)

    @override
    async def wait_signal(self, mailbox: Any, deadline: float) -> Signal | None:
        ends_by_time = deadline == NEVER_S and awaits_rate_limit(self.claim_states, mailbox)
        return self._clock.wait(mailbox, deadline, ends_by_time=ends_by_time)

    @override
    async def wait_throttled(self, mailbox: Any, deadline: float) -> object:
        return await self.wait_signal(mailbox, deadline)

    @override
    async def shield(self, cleanup: Coroutine[Any, Any, None], timeout_s: float) -> None:
        with self._clock.joining() as mailbox:

            async def whole() -> None:
                mailbox.begin_wait()
                try:
                    await cleanup
                finally:
                    mailbox.post(Signal(model.NUDGE))

            await super().shield(whole(), timeout_s)

    @override
    def spawn(self, protocol: Coroutine[Any, Any, None], name: str, context: Context | None = None) -> threading.Thread:
        thread = BackgroundThread(target=in_context, args=(context, drive, protocol), name=name, daemon=True)
        self._clock.start(thread)
        return thread

    @override
    def notify(self, callback: Callable[..., Any], *args: Any) -> None:
        """Run a user's ``callback`` in a new thread, and wait until that thread ends."""
        with self._clock.joining() as mailbox:

            def call() -> None:
                self._clock.use()
                mailbox.begin_wait()
                try:
                    callback(*args)
                finally:
                    mailbox.post(Signal(model.NUDGE))

            thread = BackgroundThread(target=copy_context().run, args=(call,), name="holdfast-callback", daemon=True)
            thread.start()
            thread.join(REAL_S)


class FakeSession(Session):
    """A session whose leases have the method ``lose()``."""

    @override
    async def give_way(self) -> None:
        time.sleep(0)  # noqa: ASYNC251 (this runtime blocks)

    @override
    def release_if_collected(self, claim_state: ClaimState, handle: object) -> None:
        super().release_if_collected(claim_state, handle)
        make_losable(handle)


class FakeClient(sync.Client):
    """A fake holdfast client for testing non-async code. It keeps its locks in memory, and runs on a simulated clock.

    ``clock.advance`` lets time pass. ``engine`` is the fake engine, and ``engine.unavailable`` makes it fail.
    """

    __slots__ = ("clock", "engine")  # so that a mock of this class has them

    def __init__(self, engine: ScriptedEngine, clock: Clock, patience_s: float | None, hooks: Sequence[Hook]) -> None:
        super().__init__(engine, patience_s=patience_s, hooks=hooks)
        self.engine = engine
        self.clock = clock
        self._others: list[FakeClient] = []

    @override
    def _new_session(self) -> Session:
        runtime = FakeThreads(self.engine, self.clock)
        session = FakeSession(self.engine, runtime, patience_s=self._patience_s, owner=sync.whoami(), hooks=self._hooks)
        runtime.claim_states = session.claim_states
        return session

    def other(self) -> FakeClient:
        """Return a second fake client, to play the role of another process in a test.

        Both clients see the same locks and the same simulated time. Closing this client also closes the new one.
        """
        self._others.append(FakeClient(self.engine, self.clock, self._patience_s, self._hooks))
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
    def close(self) -> None:
        for other in self._others:
            other.close()
        super().close()


def new_client(patience_s: float | None, hooks: Sequence[Hook]) -> FakeClient:
    clock = Clock()
    return FakeClient(ScriptedEngine(clock.now), clock, patience_s, hooks)
