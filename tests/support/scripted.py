"""A runtime for tests of single protocols, with one thread, virtual time, and an engine with scripted replies.

Nothing runs in parallel. What other clients do meanwhile is planned by `Runtime.at`, and happens while the protocol
waits. The same is true for the renewer (`Runtime.renewer_at`).
"""

import itertools
import threading
from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from contextvars import Context
from typing import Any, NamedTuple

from holdfast._insides.threads_and_tasks import ThreadOrTask
from holdfast._runtime.threads import drive
from holdfast.contract import Deliver, Request
from holdfast.core.session import Session
from holdfast.engines.memory import MemoryEngine, MemoryLink
from holdfast.errors import OutcomeUnknown, Unavailable
from holdfast.hooks import Event
from holdfast.model import NEVER_S, Signal, Snapshot, Turnstile

START_S = 1000.0
LOCK = Turnstile("lock", "x", 1)

type Answer = Callable[[Callable[[], Any]], Any]
"""The outcome of a call: a function that may execute the request, and returns the reply or raises an error."""


def done(do: Callable[[], Any]) -> Any:
    return do()


def unavailable(do: Callable[[], Any]) -> Any:
    """Fail without executing the request, so that the client knows it."""
    raise Unavailable("scripted")


def request_lost(do: Callable[[], Any]) -> Any:
    """Fail without executing the request, but leave the client in doubt."""
    raise OutcomeUnknown("scripted")


def reply_lost(do: Callable[[], Any]) -> Any:
    """Execute the request, but lose the reply, so that the client is in doubt."""
    do()
    raise OutcomeUnknown("scripted")


def says(reply: Any) -> Answer:
    """Return an outcome with this reply, without executing the request."""
    return lambda do: reply


class Sent(NamedTuple):
    """One call, as it was sent."""

    op: str
    at: float
    timeout_s: float


class Box:
    def __init__(self) -> None:
        self.signals: deque[Signal] = deque()

    def post(self, signal: Signal) -> None:
        self.signals.append(signal)


class Runtime:
    """A scripted runtime with one session, for tests of single protocols.

    ``answers`` has the outcomes of the next calls, by operation. All other calls succeed, unless ``down`` is set.
    """

    inbox = "me"
    link = None
    blocks = False

    def __init__(self) -> None:
        self.time = START_S
        self.engine = MemoryEngine(self.now, lambda: self.time * 1e6)
        self.answers: dict[str, list[Answer]] = {}
        self.down = False
        self.calls: list[Sent] = []
        self.slept: list[float] = []
        self.events: list[Event] = []
        self._link = MemoryLink(self.engine)
        self._link.inbox = self.inbox
        self._thread_or_task = ThreadOrTask(self)
        self.session = Session(self.engine, self, patience_s=5.0, owner="test", hooks=(self.events.append,))
        self.hears = True  # whether this client receives the engine's signals
        self._plans: list[tuple[float, int, Callable[[], object]]] = []
        self._order = itertools.count()
        self._background: list[Coroutine[Any, Any, None]] = []

    # -- for tests

    def ops(self) -> list[str]:
        """Return the operations that were called since the last call of this method."""
        ops = [sent.op for sent in self.calls]
        self.calls.clear()
        return ops

    def kinds(self) -> list[str]:
        """Return the kinds of all events that the hooks got."""
        return [event.kind for event in self.events]

    def at(self, seconds: float, action: Callable[[], object]) -> None:
        """Call ``action`` in so many seconds, while the protocol waits."""
        self._plans.append((self.time + seconds, next(self._order), action))
        self._plans.sort()

    def renewer_at(self, *seconds: float) -> None:
        """Let the renewer do a round after each of these numbers of seconds."""
        for after_s in seconds:
            self.at(after_s, lambda: drive(self.session.renewer._round()))

    def next_round_at(self) -> float:
        """Return the time of the renewer's next round."""
        renewer = self.session.renewer
        drive(renewer._update_schedule())
        return renewer._timetable.next_at

    def pass_time(self, seconds: float) -> None:
        self._turn(self.time + seconds)

    def ask[T](self, request: Request[T]) -> T:
        """Send a request as another client, for which nothing is scripted."""
        return self._link.call(request, 1.0)

    def look(self, turnstile: Turnstile = LOCK) -> Snapshot:
        return self.ask(self.engine.look(turnstile))

    def close(self) -> None:
        for protocol in self._background:
            protocol.close()

    def _turn(self, until: float, box: Box | None = None) -> None:
        """Move the time forward to ``until``, and call planned actions, until there is a signal in ``box``."""
        while self._plans and self._plans[0][0] <= until and not (box and box.signals):
            at, _, action = self._plans.pop(0)
            self.time = max(self.time, at)
            action()
        if not (box and box.signals):
            assert until < NEVER_S, "the protocol waits for ever"
            self.time = max(self.time, until)

    # -- for protocols

    def now(self) -> float:
        return self.time

    def wall(self) -> float:
        return self.time

    def random(self) -> float:
        return 0.5

    def mutex(self) -> threading.Lock:
        return threading.Lock()

    def thread_or_task(self) -> ThreadOrTask:
        return self._thread_or_task

    def mailbox(self) -> Box:
        return Box()

    def wait_throttled(self, mailbox: Box, deadline: float) -> Any:
        return self.wait_signal(mailbox, deadline)

    async def sleep(self, delay_s: float) -> None:
        self.slept.append(delay_s)
        self._turn(self.time + delay_s)

    async def call[T](self, request: Request[T], timeout_s: float) -> T:
        self.calls.append(Sent(request.op, self.time, timeout_s))
        answers = self.answers.get(request.op)
        answer = unavailable if self.down else answers.pop(0) if answers else done
        return answer(lambda: self.ask(request))  # type: ignore[no-any-return]

    async def call_many[T](self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        replies: list[T | Exception] = []
        for request in requests:
            try:
                replies.append(await self.call(request, timeout_s))
            except Exception as error:
                replies.append(error)
        return replies

    async def wait_signal(self, mailbox: Box, deadline: float) -> Signal | None:
        if not mailbox.signals:
            self._turn(max(deadline, self.time), mailbox)
        return mailbox.signals.popleft() if mailbox.signals else None

    async def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float) -> bool:
        return self._link.listen(lambda signal: deliver(signal) if self.hears else None, resync)

    async def watch(self, turnstile: Turnstile, timeout_s: float) -> None:
        self._link.watch(turnstile)

    async def unwatch(self, turnstile: Turnstile) -> None:
        self._link.unwatch(turnstile)

    async def shield(self, cleanup: Coroutine[Any, Any, None], timeout_s: float) -> None:
        await cleanup

    def spawn(self, protocol: Coroutine[Any, Any, None], name: str, context: Context | None = None) -> object:
        """Run the renewer's requests at once. Its loop, and all other background tasks, never run."""
        if name in ("holdfast-renewal", "holdfast-release"):
            drive(protocol)
        else:
            self._background.append(protocol)
        return protocol

    def notify(self, callback: Callable[..., Any], *args: Any) -> None:
        callback(*args)
