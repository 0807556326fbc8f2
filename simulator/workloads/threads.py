"""A workload for the blocking API, which has to tell which work of a thread holds a lock."""

import contextlib
import inspect
from collections.abc import Callable, Generator
from typing import Any

import holdfast
from holdfast._runtime.threads import drive
from holdfast.core.session import Session
from holdfast.errors import AcquireTimeout, Misuse
from holdfast.model import NEVER_S

from ..blocking import BlockingRuntime, as_thread
from ..host import Held, Host, Interrupted
from .application import EXPECTED, Application, Attempt, count_under, expect

type Work = Callable[[], object]


class BlockingClient(holdfast.Client):
    """The blocking client, on the session of a simulated process."""

    def __init__(self, host: Host) -> None:
        self._engine, self._session = host.session.engine, host.session
        self._held_leases = host.session.held_leases

    @property
    def session(self) -> Session:
        return self._session


class Threads(Application):
    """In each round a thread holds a lock in one of the ways of `_Use`, while other code asks for it again."""

    protocol = "threads"
    runtime = BlockingRuntime

    async def round(self, host: Host) -> bool:
        use = _Use(host)
        ways = (use.block, use.wrapped, use.generator, use.jobs, use.handed_over, use.deep, use.exit_skipped)
        with use.attempt:
            await as_thread(host.random.choice(ways))
        return use.attempt.acquired


def _request(work: Work) -> None:
    """Do some work in a request of a WSGI server."""

    def application(environ: dict[str, object], start_response: object) -> None:
        work()

    application({"wsgi.version": (1, 0)}, None)


def _job(work: Work) -> None:
    """Do some work in a job of a host that marks it."""
    with holdfast.work():
        work()


class _InterruptedAtExit(holdfast.Lock):
    """A lock whose block is hit by Ctrl-C as it begins to end."""

    was_interrupted = False

    def _exit(self, *args: Any) -> None:
        if not self.was_interrupted:
            self.was_interrupted = True
            raise Interrupted
        super()._exit(*args)


def _shares(lease: holdfast.Lease | None, held: Held) -> bool:
    return lease is not None and lease._claim_state is held.claim_state


class _Use:
    """One use of a mutex, which may be reentrant."""

    def __init__(self, host: Host) -> None:
        self._host, name = host, host.key()
        self._is_reentrant = host.random.random() < 0.7
        self._lock = BlockingClient(host).lock(name, ttl_s=host.ttl_s(), reentrant=self._is_reentrant)
        self.attempt = Attempt(host, f"lock:{name}")

    def _gets_in(self, held: Held) -> bool:
        """Ask for the lock again, and return whether that gave the same lease."""
        again = self._lock.try_acquire()
        if is_shared := _shares(again, held):
            self._lock.release()
        elif again is not None:
            again.release()
        return is_shared

    def _work(self, held: Held) -> None:
        """Work as the holder, and ask for the lock again."""
        drive(count_under(self._host, held))
        may_enter = self._is_reentrant and held.lease.is_held
        expect(self._host, self._gets_in(held) == may_enter, "a reentrant lock lets its holder's work in")
        if may_enter:
            expect(self._host, held.lease.is_held, "only the outermost release frees a reentrant lock")

    def _stay_out(self, held: Held, who: str) -> None:
        expect(self._host, not self._gets_in(held), f"{who} does not get the holder's lease")

    def _in_other_thread(self, work: Work) -> None:
        async def run() -> None:
            with contextlib.suppress(*EXPECTED):
                await as_thread(work)

        drive(self._host.runtime.shield(run(), NEVER_S))

    def _expect_ended(self, held: Held) -> None:
        expect(self._host, not held.lease.is_held, "a lease ends with its block")

    def block(self) -> None:
        """Work in a ``with`` block, which starts a thread and may wait for itself."""
        with self._lock as lease, self.attempt.holding(lease) as held:
            self._in_other_thread(lambda: self._stay_out(held, "a thread that the holder starts"))
            self._work(held)
            if lease.is_held and not self._is_reentrant:
                with contextlib.suppress(Misuse), self._lock:
                    expect(self._host, False, "a holder that would wait for itself is refused")
        self._expect_ended(held)

    def wrapped(self) -> None:
        """Hold the lock through a context manager of the application, or through an `ExitStack`."""

        @contextlib.contextmanager
        def transaction() -> Generator[holdfast.Lease]:
            with self._lock as lease:
                yield lease

        with contextlib.ExitStack() as stack:
            lease = stack.enter_context(transaction() if self._host.random.random() < 0.5 else self._lock)
            with self.attempt.holding(lease) as held:
                self._work(held)
        self._expect_ended(held)

    def generator(self) -> None:
        """Consume a generator that holds the lock. Another thread may do the rest of it."""

        def rows() -> Generator[Held]:
            with self._lock as lease, self.attempt.holding(lease) as held:
                yield held
                self._work(held)

        def other_rows() -> Generator[None]:
            again = self._lock.try_acquire()  # a function that asked for it would count as the consumer's
            expect(self._host, not _shares(again, held), "another generator does not get the holder's lease")
            if again is not None:
                self._lock.release()
            yield

        first = rows()
        try:
            held = next(first)
            self._work(held)
            next(other_rows())
            if self._host.random.random() < 0.5:
                self._in_other_thread(lambda: list(first))
        finally:
            if inspect.getgeneratorstate(first) != inspect.GEN_RUNNING:  # the process was killed in the other thread
                first.close()
        self._expect_ended(held)

    def jobs(self) -> None:
        """Let one request or job of a thread leave the lock behind. The next one has to wait for it."""
        host, run = self._host, self._host.random.choice((_request, _job))
        with contextlib.ExitStack() as stack:
            helds: list[Held] = []

            def first() -> None:
                lease = self._lock.acquire()
                stack.callback(lease.release)
                helds.append(stack.enter_context(self.attempt.holding(lease)))
                self._work(helds[0])

            def second() -> None:
                self._stay_out(helds[0], "the thread's next job")
                try:
                    again = self._lock.acquire(host.plan.work_s * host.random.random())
                except AcquireTimeout as timeout:
                    is_told = "acquired it earlier" in "".join(getattr(timeout, "__notes__", ()))
                    expect(host, is_told == helds[0].lease.is_held, "a timeout says that its own thread has the lock")
                else:
                    expect(host, not _shares(again, helds[0]), "the thread's next job does not get the holder's lease")
                    again.release()

            run(first)
            run(second)

    def handed_over(self) -> None:
        """Acquire the lock, and let a ``with`` block of the lease release it, in this thread or another."""
        lease = self._lock.acquire()
        with contextlib.ExitStack() as holding:
            held = holding.enter_context(self.attempt.holding(lease))

            def finish() -> None:
                with lease, holding:
                    self._work(held)

            if self._host.random.random() < 0.3:
                finish()
            else:
                self._in_other_thread(finish)
        self._expect_ended(held)

    def deep(self) -> None:
        """Acquire a reentrant lock many times, as a recursion does. Only the last release frees it."""
        host, lease = self._host, self._lock.acquire()
        try:
            with self.attempt.holding(lease) as held:
                depth = host.random.choice((2, 20)) if self._is_reentrant else 0
                is_shared = all([_shares(self._lock.acquire(), held) for _ in range(depth)])  # noqa: C419
                for _ in range(depth):
                    self._lock.release()
                expect(host, is_shared and lease.is_held, "only the outermost release frees a reentrant lock")
                self._work(held)
        finally:
            self._lock.release()
        self._expect_ended(held)

    def exit_skipped(self) -> None:
        """Leave a block whose ``__exit__`` an interrupt skips. The lock must be released all the same."""
        helds: list[Held] = []
        self._lock = _InterruptedAtExit(self._lock._client, self._lock._spec)
        try:
            with self._lock as lease, self.attempt.holding(lease) as held:
                helds.append(held)
                self._work(held)
        finally:
            for held in helds:
                self._expect_ended(held)
