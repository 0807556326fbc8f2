"""Runs the document engine's operations in virtual time, records their steps, and lets a test replace any reply."""

import itertools
from collections import defaultdict
from collections.abc import Callable
from typing import Any

import pytest

from holdfast.continuity import Continuity
from holdfast.engines.common.queue_change import ClaimQueue
from holdfast.engines.common.queue_entry import QueueEntry
from holdfast.engines.document.documents import Environment
from holdfast.engines.document.engine import DocumentEngine
from holdfast.engines.document.link_operations import LinkOperations
from holdfast.engines.document.names import key_of
from holdfast.engines.document.requests import Deadline
from holdfast.engines.document.steps import Alarm, Call, Sleep, Step, Steps
from holdfast.engines.document.stores.memory import MemoryStore
from holdfast.engines.document.timing import EXACT, ROUGH
from holdfast.model import Claim, ClaimStatus, Request, Signal, Turnstile

LOCK = Turnstile("lock", "x", 1)
KEY = key_of("queue", "", LOCK.address)
START = 1024.0
DATE = 2.0**20
"""How far the backend's clock is ahead of the clients' monotonic one."""


def near(expected: Any) -> Any:
    return pytest.approx(expected, rel=0, abs=1e-5)


def entry(id: str, inbox: str = "other", **fields: Any) -> QueueEntry:
    """Return a claim with a TTL of 10 s, which is admitted if its id is in upper case."""
    return QueueEntry(Claim(id, 1, 10.0, inbox), 1, 7, START, START + 1000, id.isupper())._replace(**fields)


def queue_of(*entries: QueueEntry, turnstile: Turnstile = LOCK) -> ClaimQueue:
    return ClaimQueue(turnstile, {entry.claim.id: entry for entry in entries})


def has_rung(alarm: Alarm) -> bool:
    rings: list[None] = []
    alarm.on_ring(lambda: rings.append(None))
    return bool(rings)


def _label(step: Step) -> str:
    if not isinstance(step, Call):
        return type(step).__name__
    return f"{step.method} {step.args[0].partition('.')[0]}" if step.args else step.method


class Rig:
    """A backend and the clocks around it. Steps have labels such as "read queue", "time" or "Sleep"."""

    def __init__(self, clock: str | None = EXACT, **options: Any) -> None:
        self.now = START
        self.server_shift_s = DATE
        self.wall_shift_s = DATE
        self.random = 0.5
        self.takes_s: dict[str, float] = {}
        """How long each method of the backend takes."""
        self.steps: list[Any] = []
        self.store = MemoryStore()
        self.engine = DocumentEngine(self.store)
        self.continuity = Continuity(self.clock)
        ids = itertools.count()
        self.environment = Environment(
            clock=self.clock,
            wall=lambda: self.now + self.wall_shift_s,
            random=lambda: self.random,
            machine="machine",
            new_id=lambda: f"w{next(ids)}",
            continuity=self.continuity,
            **options,
        )
        self._kind = clock
        self._orders: defaultdict[str, list[Any]] = defaultdict(list)

    def clock(self) -> float:
        return self.now

    def until(self, timeout_s: float = 8.0, patience_s: float = 0.0) -> Deadline:
        return Deadline(self.clock, timeout_s, self.now + patience_s)

    def ask(self, method: str, *args: Any) -> Steps[Any]:
        reply = yield Call(method, args, 8.0)
        if isinstance(reply, Exception):
            raise reply
        return reply

    @property
    def labels(self) -> list[str]:
        """The steps of the last `run`."""
        return [_label(step) for step in self.steps]

    @property
    def pauses(self) -> list[float]:
        return [step.pause_s for step in self.steps if isinstance(step, Sleep)]

    def keys(self, prefix: str) -> list[str]:
        return list(self.store.list(prefix, "", 1))

    def document(self, key: str = KEY) -> Any:
        return self.store.read(key, 1)

    def replace(self, key: str, text: str | None) -> None:
        """Overwrite or delete a document behind the clients' backs."""
        if found := self.document(key):
            self.store.delete(key, found.version, 1)
        if text is not None:
            self.store.write(key, text, None, 1)

    def on(self, label: str, *replies: Any) -> None:
        """Answer the next steps with this label by ``replies``. A function among them is called with the step."""
        self._orders[label] += replies

    def hangs(self, reply: Any, share: float = 1.0) -> Callable[[Call], Any]:
        """Return a reply that comes after a share of the call's timeout."""

        def answer(call: Call) -> Any:
            self.now += share * call.timeout_s
            return reply

        return answer

    def then(self, action: Callable[[], object] = lambda: None, reply: Any = ...) -> Callable[[Step], Any]:
        """Return a reply that lets the step happen, and arrives after ``action``. ``reply`` replaces the true one."""

        def answer(step: Step) -> Any:
            true_reply = self.do(step)
            action()
            return true_reply if reply is ... else reply

        return answer

    def do(self, step: Step) -> Any:
        if not isinstance(step, Call):
            self.now += step.pause_s if isinstance(step, Sleep) else step.timeout_s
            return True
        self.now += self.takes_s.get(step.method, 0.0)
        if step.method in (EXACT, ROUGH):
            return self.now + self.server_shift_s if step.method == self._kind else None
        return getattr(self.store, step.method)(*step.args, step.timeout_s)

    def run[T](self, operation: Steps[T], reply: Any = None) -> T:
        """Run an operation to its end. One that has begun gets ``reply`` first."""
        steps: list[Step] = []
        try:
            while True:
                steps.append(operation.send(reply))
                assert len(steps) < 2000, "the operation does not end"
                orders = self._orders[_label(steps[-1])]
                reply = orders.pop(0) if orders else self.do
                if callable(reply):
                    reply = reply(steps[-1])
        except StopIteration as end:
            return end.value
        finally:
            self.steps = steps


class RigClient:
    """A client of a `Rig` that has connected. Each of its calls begins a moment after the last."""

    def __init__(self, rig: Rig, inbox: str = "me") -> None:
        self.rig = rig
        self.signals: list[Signal] = []
        self.errors: list[Exception] = []
        self.link = LinkOperations(rig.environment, "", inbox, self.errors.append)
        self.client = self.link.client
        self.call(rig.engine.ping())

    def listen(self) -> list[Steps[None]]:
        return self.link.listen(self.signals.append, lambda: self.signals.append(Signal("resync")))

    def call[T](self, request: Request[T]) -> T:
        self.rig.now += 2.0**-24
        return self.rig.run(self.link.call(request, 8.0))

    def claim(self, id: str, ttl_s: float = 10.0) -> Claim:
        return Claim(id, 1, ttl_s, self.client.inbox)

    def enter(self, id: str, turnstile: Turnstile = LOCK, *, nowait: bool = False) -> ClaimStatus:
        return self.call(self.rig.engine.enter(turnstile, self.claim(id), nowait))

    def renew(self, id: str, turnstile: Turnstile = LOCK) -> ClaimStatus:
        (request,) = self.rig.engine.renew([(turnstile, self.claim(id))])
        return self.call(request)[id]

    def leave(self, id: str, turnstile: Turnstile = LOCK, *, tombstone: bool = False) -> bool:
        return self.call(self.rig.engine.leave(turnstile, id, tombstone))
