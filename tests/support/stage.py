"""One session with all its background tasks, in virtual time, for tests of what is sent and when.

Unlike in `scripted.py`, tasks run side by side. Unlike in the simulator, nothing is left to chance. The times that a
test gives and reads are seconds since the start. The clock itself begins at `START_S`, so that a moment which is
mistaken for a duration shows. The client's patience is 5 s, and a lease of `TTL_S` is renewed every 4 s.
"""

import dataclasses
import threading
import types
from collections.abc import Callable
from typing import Any, NamedTuple

from holdfast._insides.threads_and_tasks import ThreadOrTask
from holdfast.continuity import Continuity
from holdfast.core.claim_state import ClaimState
from holdfast.core.contention.shared_requests import SharedSnapshots, SharedTries
from holdfast.core.locks import lease as leases
from holdfast.core.locks.options import QUEUE
from holdfast.core.session import Session
from holdfast.engines.memory import MemoryEngine, MemoryLink
from holdfast.errors import HoldfastError, OutcomeUnknown
from holdfast.model import NEVER_S, Claim, Request, Turnstile
from tests.support.scripted import LOCK, START_S, Answer, Box, done, unavailable

TTL_S = 12.0
TRUSTED_S = 11.878
"""How long a holder relies on a lease of `TTL_S`."""
MOST_STEPS = 20_000


class Cancelled(BaseException):
    """Stands for a cancellation or Ctrl-C."""


def fails(error: BaseException) -> Answer:
    def answer(*_: object) -> None:
        raise error

    return answer


def since_start(moment: float) -> float:
    return round(moment - START_S, 6)


def named(name: object) -> Turnstile:
    return Turnstile("lock", str(name), 1)


class Call(NamedTuple):
    op: str
    at: float
    timeout_s: float
    give_up_at: float
    args: tuple[Any, ...]


class Task:
    claim_state: ClaimState

    def __init__(self, protocol: Any, name: str) -> None:
        self.protocol = protocol
        self.name = name
        self.thread_or_task = ThreadOrTask(self)
        self.mailbox = Box()
        self.wake_at = -NEVER_S
        self.result: Any = None
        self.error: BaseException | None = None
        self.ended_at: float | None = None

    def done(self) -> bool:
        return self.ended_at is not None

    @property
    def outcome(self) -> tuple[Any, float | None]:
        """The type of the error or else the result, and its time."""
        return type(self.error) if self.error else self.result, self.ended_at


class _Engine(MemoryEngine):
    """Notes the arguments of each request on its body."""

    continuity: Continuity

    def enter(self, *args):
        return _noting(super().enter(*args), args)

    def leave(self, *args):
        return _noting(super().leave(*args), args)

    def look(self, *args):
        return _noting(super().look(*args), args)

    def renew(self, items):
        return [_noting(request, tuple(claim for _, claim in items)) for request in super().renew(items)]


def _noting(request: Any, args: tuple[Any, ...]) -> Any:
    request.body.args = args
    return request


class Stage:
    """A runtime and its session. The engine executes a request at once, and its reply takes ``latency_s``."""

    inbox = "me"
    link = None
    blocks = False
    mutex = staticmethod(threading.RLock)
    mailbox = Box

    def __init__(self, **capabilities: Any) -> None:
        self.time = START_S
        self.latency_s = 0.0
        self.down = False
        self.hears = True
        self.answers: dict[str, list[Answer]] = {}
        """The outcomes of the next calls, by operation."""
        self.refused_threads: set[str] = set()
        self.calls: list[Call] = []
        self.events: list[tuple[str, float]] = []
        self.tasks: list[Task] = []
        self.engine = _Engine(self.now, lambda: self.time * 1e6)
        self.engine.capabilities = dataclasses.replace(self.engine.capabilities, **capabilities)
        self.continuity = self.engine.continuity = Continuity(self.now)
        self._link = MemoryLink(self.engine)
        self._link.inbox = self.inbox
        self._thread_or_task = ThreadOrTask(self)
        self._is_closed = False
        self.session = Session(self.engine, self, patience_s=5.0, owner="test", hooks=(self._note,))
        self.registry = self.session.registry
        self.renewer = self.session.renewer

    def _note(self, event: Any) -> None:
        self.events.append((event.kind, since_start(self.time)))

    # -- Time and tasks

    def start(self, protocol: Any) -> Task:
        """Run a caller up to its first wait."""
        task = self.spawn(protocol, "caller")
        self._step(task)
        return task

    def finish(self, task: Task) -> Task:
        self._run_until(self.time + 1000, task.done)
        assert task.done(), "the task waits for ever"
        return task

    def run(self, protocol: Any) -> Any:
        task = self.finish(self.start(protocol))
        if task.error:
            raise task.error
        return task.result

    def outcome(self, protocol: Any) -> tuple[Any, float | None]:
        return self.finish(self.start(protocol)).outcome

    def until(self, seconds: float) -> None:
        self._run_until(START_S + seconds + 1e-9, bool)
        self.time = max(self.time, START_S + seconds)

    def cancel(self, task: Task) -> None:
        self._step(task, Cancelled())

    def running(self, name: str) -> list[Task]:
        return [task for task in self.tasks if task.name == f"holdfast-{name}"]

    def _run_until(self, limit: float, is_done: Callable[[], bool]) -> None:
        for _ in range(MOST_STEPS):
            if is_done():
                return
            ready = [task for task in self.tasks if task.mailbox.signals or task.wake_at <= self.time]
            for task in ready:
                self._step(task)
            if not ready:
                next_at = min((task.wake_at for task in self.tasks), default=NEVER_S)
                if next_at > limit:
                    return
                self.time = next_at
        raise AssertionError("a task spins")

    def _step(self, task: Task, interrupt: BaseException | None = None) -> None:
        outer = self._thread_or_task
        self._thread_or_task = task.thread_or_task
        try:
            task.mailbox, task.wake_at = task.protocol.throw(interrupt) if interrupt else task.protocol.send(None)
            return
        except StopIteration as stop:
            task.result = stop.value
        except Cancelled as error:
            task.error = error
        except HoldfastError as error:
            if task.name != "caller":
                raise
            task.error = error
        finally:
            self._thread_or_task = outer
        task.ended_at = since_start(self.time)
        self.tasks.remove(task)

    def close(self) -> None:
        self._is_closed = True
        while self.tasks:
            self.tasks.pop().protocol.close()

    # -- Locks

    def claim(self, turnstile: Turnstile = LOCK, *, weight: int = 1, ttl_s: float = TTL_S, **terms: Any) -> ClaimState:
        return self.session.new_claim_state(turnstile, weight, ttl_s, **terms)

    def acquire(self, turnstile=LOCK, *, timeout_s=None, strategy=QUEUE, is_job=False, **terms: Any) -> Task:
        claim_state = self.claim(turnstile, **terms)
        task = self.start(leases.acquire(self.session, claim_state, strategy, timeout_s, is_job=is_job))
        task.claim_state = claim_state
        return task

    def hold(self, turnstile: Turnstile = LOCK, **terms: Any) -> ClaimState:
        task = self.finish(self.acquire(turnstile, **terms))
        assert task.error is None
        return task.claim_state

    def release(self, claim_state: ClaimState) -> None:
        self.run(self.session.release(claim_state))

    def rival(self, turnstile=LOCK, claim_id="rival", *, weight=1, ttl_s=9000.0, payload=b"") -> None:
        """Queue a claim of another client."""
        self.ask(self.engine.enter(turnstile, Claim(claim_id, weight, ttl_s, payload=payload), False))

    def remove(self, claim_id: str = "rival", turnstile: Turnstile = LOCK) -> None:
        self.ask(self.engine.leave(turnstile, claim_id, False))

    def ask(self, request: Request[Any]) -> Any:
        return self._link.call(request, 1.0)

    # -- What has happened

    def queue(self, turnstile: Turnstile = LOCK) -> Any:
        return self.ask(self.engine.look(turnstile)).claims

    def sent(self, op: str, turnstile: Turnstile | None = None) -> list[Call]:
        return [call for call in self.calls if call.op == op and (turnstile is None or turnstile in call.args)]

    def times(self, op: str, turnstile: Turnstile | None = None) -> list[float]:
        return [call.at for call in self.sent(op, turnstile)]

    def ops(self) -> list[str]:
        return [call.op for call in self.calls]

    def leaves(self) -> list[tuple[float, bool]]:
        """Return the time of each leave, and whether it asked for a tombstone."""
        return [(call.at, call.args[-1]) for call in self.sent("leave")]

    def told(self, kind: str) -> list[float]:
        return [at for told, at in self.events if told == kind]

    def assert_tidy(self) -> None:
        """Check that the session has no claim, caller, turn or task left, but the renewer's loop."""
        session = self.session
        assert not session.claim_states
        assert not session.local_queues
        assert not session.sole_callers
        assert not session.parts[SharedTries].questions
        assert not session.parts[SharedSnapshots].questions
        assert not self.registry.unreleased
        assert not self.renewer.losses.long_leases
        assert not self.session.enters.under_way
        assert not self.session.follow_ups.under_way
        assert self.tasks == self.running("renewer")

    # -- The runtime

    def now(self) -> float:
        return self.time

    wall = now

    def random(self) -> float:
        return 0.5

    def thread_or_task(self) -> ThreadOrTask:
        return self._thread_or_task

    @types.coroutine
    def wait_signal(self, mailbox: Box, deadline: float):
        if self._is_closed:
            raise GeneratorExit
        yield mailbox, deadline
        return mailbox.signals.popleft() if mailbox.signals else None

    def wait_throttled(self, mailbox: Box, deadline: float) -> Any:
        return self.wait_signal(mailbox, deadline)

    async def sleep(self, delay_s: float) -> None:
        await self.wait_signal(Box(), self.time + delay_s)

    async def call(self, request: Request[Any], timeout_s: float) -> Any:
        (reply,) = await self.call_many([request], timeout_s)
        if isinstance(reply, Exception):
            raise reply
        return reply

    async def call_many(self, requests: Any, timeout_s: float) -> list[Any]:
        replies = [self._execute(request, timeout_s) for request in requests]
        latency_s = self.latency_s
        if latency_s:
            await self.sleep(min(latency_s, timeout_s))
        return replies if latency_s <= timeout_s else [OutcomeUnknown("timed out") for _ in requests]

    def _execute(self, request: Request[Any], timeout_s: float) -> Any:
        args = getattr(request.body, "args", ())
        give_up_at = since_start(request.give_up_at)
        self.calls.append(Call(request.op, since_start(self.time), round(timeout_s, 6), give_up_at, args))
        answers = self.answers.get(request.op)
        answer = unavailable if self.down else answers.pop(0) if answers else done
        try:
            return answer(lambda: self.ask(request))
        except HoldfastError as error:
            return error

    async def listen(self, deliver: Any, resync: Any, timeout_s: float) -> bool:
        if self.inbox in self.engine.inboxes:
            return False
        self.lose_signals = resync
        request = Request("listen", lambda: self._link.listen(lambda signal: self.hears and deliver(signal), resync))
        return await self.call(request, timeout_s)

    async def watch(self, turnstile: Turnstile, timeout_s: float) -> None:
        await self.call(Request("watch", lambda: self._link.watch(turnstile)), timeout_s)

    async def unwatch(self, turnstile: Turnstile) -> None:
        await self.call(Request("unwatch", lambda: self._link.unwatch(turnstile)), 5.0)

    async def shield(self, cleanup: Any, timeout_s: float) -> None:
        await cleanup

    def spawn(self, protocol: Any, name: str, context: object = None) -> Task:
        if name.removeprefix("holdfast-") in self.refused_threads:
            raise RuntimeError("can't start new thread")
        self.tasks.append(Task(protocol, name))
        return self.tasks[-1]

    def notify(self, callback: Any, *args: Any) -> None:
        callback(*args)
