"""A document store that fails on order, and clients of it whose clocks a test sets."""

import itertools
from collections import Counter
from typing import Any

from holdfast.engines.document import DocumentStore, Throttled
from holdfast.engines.document.client import DocumentClient
from holdfast.engines.document.documents import Environment
from holdfast.engines.document.engine import DocumentEngine
from holdfast.engines.document.links import call_backend
from holdfast.engines.document.requests import Deadline
from holdfast.engines.document.steps import Sleep, Wait
from holdfast.engines.document.stores.memory import MemoryStore
from holdfast.errors import Unavailable
from holdfast.model import NEVER_S, Claim, State, Turnstile

LOCK = Turnstile("lock", "x", 1)
numbers = itertools.count()


class FaultyStore(MemoryStore):
    """Does to its next calls what a test has ordered, by method."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self.orders: dict[str, list[str]] = {}
        self.calls: Counter[str] = Counter()

    def _next(self, method: str, key: str) -> str:
        self.calls[method] += 1
        orders = self.orders.get(method, [])
        return orders.pop(0) if orders and key.startswith(("queue", "cell")) else ""

    def read(self, key: str, timeout_s: float) -> Any:
        if self._next("read", key) == "fail":
            raise ConnectionResetError("reset by peer")
        return super().read(key, timeout_s)

    def write(self, key: str, text: str, version: Any, timeout_s: float) -> Any:
        match self._next("write", key):
            case "throttle":
                raise Throttled(pause_s=0.001)
            case "drop":  # the request, which may still arrive
                raise TimeoutError("timed out")
            case "refuse":
                raise Unavailable("connection refused")
            case "lose":  # the reply
                super().write(key, text, version, timeout_s)
                raise TimeoutError("timed out")
            case "resend":  # as a client library does after a lost reply
                super().write(key, text, version, timeout_s)
            case _:
                pass
        return super().write(key, text, version, timeout_s)


class Machine:
    """A process with clocks that a test sets. Pauses take no time."""

    def __init__(self, store: DocumentStore, machine: str = "", now: float = 1000.0, wall: float = 1e9) -> None:
        self.now, self.wall = now, wall
        self.engine = DocumentEngine(store)
        id = next(numbers)
        environment = Environment(
            lambda: self.now, lambda: self.wall, lambda: 0.5, machine or f"machine {id}", lambda: f"w{next(numbers)}",
            store.most_bytes,
        )  # fmt: skip
        self.client = DocumentClient(environment, "", f"inbox{id}", lambda look_at: None)

    def call(self, request: Any) -> Any:
        return self._run(request.body(self.client, self.deadline()))

    def deadline(self) -> Deadline:
        return Deadline(lambda: self.now, 10.0)

    def clear_away(self) -> None:
        self._run(self.client.unused.delete_next(self.deadline()))

    def sweep(self) -> None:
        """Do the sweep that is owed, as a client does when it closes."""
        while self.client.sweeper.at < NEVER_S:
            self.client.sweeper.at = self.now
            self.clear_away()

    def _run(self, operation: Any) -> Any:
        try:
            step = next(operation)
            while True:
                if isinstance(step, Wait):
                    step = operation.send(False)
                elif isinstance(step, Sleep):
                    self.now += step.pause_s
                    step = operation.send(None)
                else:
                    step = operation.send(call_backend(self.engine.store, step))
        except StopIteration as end:
            return end.value

    def claim(self, id: str, ttl_s: float = 10.0) -> Claim:
        return Claim(id, 1, ttl_s, self.client.inbox)

    def enter(self, id: str, nowait: bool = False) -> State:
        return self.call(self.engine.enter(LOCK, self.claim(id), nowait)).state

    def renew(self, id: str) -> State:
        (request,) = self.engine.renew([(LOCK, self.claim(id))])
        return self.call(request)[id].state

    def leave(self, id: str) -> bool:
        return self.call(self.engine.leave(LOCK, id, False))
