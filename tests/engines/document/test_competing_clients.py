"""Clients that share one document: so many that they slow the store, slow writers, and callers of a rate limit."""

import contextlib
import heapq
import itertools
import random
from collections import Counter
from collections.abc import Generator
from dataclasses import replace
from typing import Any

import pytest

from holdfast.engines.document.documents import Environment
from holdfast.engines.document.engine import DocumentEngine
from holdfast.engines.document.link_operations import LinkOperations
from holdfast.engines.document.links import call_backend
from holdfast.engines.document.steps import Call, Sleep
from holdfast.engines.document.stores.memory import MemoryStore
from holdfast.errors import OutcomeUnknown, Unavailable
from holdfast.model import NEVER_S, Claim, State, Turnstile
from tests.support.document_clients import LOCK

TTL_S, TIMEOUT_S = 15.0, 2.5

type Life = Generator[float, None, Any]
"""What a client does. It yields the times at which it goes on."""


class Competitors:
    """Clients of one lock, in virtual time. The store serves one request after the other, each in ``cost_s``."""

    is_woken = False

    def __init__(self, cost_s: float, seed: int) -> None:
        self.now = self._free_at = 0.0
        self.counts: Counter[str] = Counter()
        self._cost_s = cost_s
        self._random = random.Random(seed).random
        self._engine = DocumentEngine(MemoryStore(waits=False))
        self._engine.store.time = lambda timeout_s: 1e9 + self.now  # type: ignore[method-assign]
        self._ids = map(str, itertools.count())

    def run(self, size: int, most_s: float) -> None:
        """Let ``size`` clients arrive together, and each take the lock once."""
        due = [(0.0, number, self._life()) for number in range(size)]
        while due and self.now < most_s:
            self.now, number, life = heapq.heappop(due)
            if (at := next(life, None)) is not None:
                heapq.heappush(due, (at, number, life))

    def _serve(self, call: Call) -> float:
        """Return when the store answers a request that is sent now."""
        self._free_at = max(self._free_at, self.now) + self._cost_s
        return self._free_at

    def _link(self, id: str) -> LinkOperations:
        environment = Environment(lambda: self.now, lambda: 1e9 + self.now, self._random, id, self._ids.__next__)
        return LinkOperations(environment._replace(waits=self.is_woken), "", id, print)

    def _life(self) -> Life:
        id, engine = next(self._ids), self._engine
        link, claim = self._link(id), Claim(id, 1, TTL_S, id)
        observed, state, renew_at = link.client.observed, State.GONE, 0.0
        while state is not State.ADMITTED:
            began = self.now
            try:
                if state is State.GONE:
                    request = replace(engine.enter(LOCK, claim, False), give_up_at=NEVER_S)
                    state = (yield from self._run(link.call(request, TIMEOUT_S))).state
                elif self.now >= renew_at:
                    (renewal,) = engine.renew([(LOCK, claim)])
                    state = (yield from self._run(link.call(renewal, TIMEOUT_S)))[id].state
                    self.counts["expired"] += state is State.GONE
                else:
                    yield max(self.now, min(renew_at, observed.next_at()))
                    if observed.due():
                        yield from self._run(link.look(LOCK))
                    state = State.ADMITTED if observed.is_admitted(LOCK, id) else state
                    continue
                renew_at = began + TTL_S / 3
            except Unavailable, OutcomeUnknown:
                self.counts["failed"] += 1
                yield self.now + 0.5 + self._random() / 2
        release = replace(engine.leave(LOCK, id, False), give_up_at=NEVER_S)
        for _ in range(10):
            with contextlib.suppress(Unavailable, OutcomeUnknown):
                yield from self._run(link.call(release, TIMEOUT_S))
                break
        self.counts["served"] += 1

    def _run(self, operation: Any) -> Life:
        reply = None
        while True:
            try:
                step = operation.send(reply)
            except StopIteration as end:
                return end.value
            if isinstance(step, Sleep):
                reply = yield self.now + step.pause_s
                continue
            assert isinstance(step, Call)
            answered_at = self._serve(step)
            is_late = answered_at > self.now + step.timeout_s
            yield min(answered_at, self.now + step.timeout_s)
            reply = call_backend(self._engine.store, step)
            if is_late:
                reply = (OutcomeUnknown if step.method == "write" else Unavailable)("timed out")


class Readers(Competitors):
    """Clients that enter and leave one queue all the time. A write waits for the disk, and takes ten reads."""

    def __init__(self, seed: int) -> None:
        super().__init__(0.008, seed)
        self.waits: list[float] = []

    def _serve(self, call: Call) -> float:
        return self.now + self._cost_s * (10 if call.method == "write" else 1) * (0.5 + self._random())

    def _life(self) -> Life:
        id, engine, shared = next(self._ids), self._engine, Turnstile("semaphore", "x", 100)
        link = self._link(id)
        while True:
            claim, began = Claim(next(self._ids), 1, 60.0, id), self.now
            enter, leave = engine.enter(shared, claim, False), engine.leave(shared, claim.id, False)
            yield from self._run(link.call(replace(enter, give_up_at=NEVER_S), TIMEOUT_S))
            self.waits.append(self.now - began)
            yield self.now + 0.05 * self._random()
            yield from self._run(link.call(replace(leave, give_up_at=NEVER_S), TIMEOUT_S))
            yield self.now + 0.1 * self._random()


class Returners(Competitors):
    """Clients that enter a mutex again as soon as they have left it. Each is woken when its turn has come."""

    def __init__(self, seed: int) -> None:
        super().__init__(0.001, seed)
        self.overtaken: list[int] = []
        """For each claim, how many hand-overs there were while its client tried to enter the queue."""
        self._queue: list[str] = []

    def _life(self) -> Life:
        id = next(self._ids)
        link = self._link(id)
        while True:
            claim = Claim(next(self._ids), 1, TTL_S, id)
            served_before = self.counts["served"]
            yield from self._run(link.call(self._engine.enter(LOCK, claim, False), TIMEOUT_S))
            self.overtaken.append(self.counts["served"] - served_before)
            self._queue.append(id)
            while self._queue[0] != id:
                yield self.now + 2 * self._cost_s * self._random()
            yield from self._run(link.look(LOCK))
            yield from self._run(link.call(self._engine.leave(LOCK, claim.id, False), TIMEOUT_S))
            self._queue.remove(id)
            self.counts["served"] += 1


class Callers(Competitors):
    """Clients that want more calls than a rate limit allows, in a store with a rough time."""

    PERIOD_S = 60.0
    is_woken = True

    def __init__(self, calls: int, seed: int) -> None:
        super().__init__(0.002, seed)
        self.passed_at: list[float] = []
        self._limit = Turnstile("semaphore", "rate:x", calls)
        store = self._engine.store
        store.time, store.rough_time = lambda timeout_s: None, lambda timeout_s: 1e9 + int(self.now)

    def _serve(self, call: Call) -> float:
        self.counts[call.method] += 1
        return super()._serve(call)

    def _life(self) -> Life:
        id, engine = next(self._ids), self._engine
        link = self._link(id)
        observed = link.client.observed

        def renew(claim: Claim) -> Life:
            (request,) = engine.renew([(self._limit, claim)])
            return (yield from self._run(link.call(replace(request, give_up_at=NEVER_S), TIMEOUT_S)))[claim.id]

        while True:
            yield self.now + self.PERIOD_S * self._random() / 10
            claim = Claim(next(self._ids), 1, self.PERIOD_S, id)
            enter = replace(engine.enter(self._limit, claim, False), give_up_at=NEVER_S)
            status = yield from self._run(link.call(enter, TIMEOUT_S))
            while status.state is State.WAITING:
                renew_at = self.now + min(self.PERIOD_S / 3, status.check_in_s + 0.001)
                while observed.next_at() < renew_at and not observed.is_admitted(self._limit, claim.id):
                    yield max(self.now, observed.next_at())
                    if observed.due():
                        yield from self._run(link.look(self._limit))
                if not observed.is_admitted(self._limit, claim.id):
                    yield max(self.now, renew_at)
                status = yield from renew(claim)
            yield from renew(claim._replace(inbox=""))
            self.passed_at.append(self.now)


@pytest.mark.parametrize(("calls", "size"), [(1, 3), (3, 5)])
def test_waiters_get_a_rate_limits_permit_soon_after_its_period(calls: int, size: int) -> None:
    callers = Callers(calls, 1)
    callers.run(size, most_s=15 * Callers.PERIOD_S)
    at = callers.passed_at
    periods = [(later - earlier) / Callers.PERIOD_S for earlier, later in zip(at, at[calls:], strict=False)]
    assert len(periods) > 10
    assert 1.0 <= min(periods) <= max(periods) < 1.07


def test_many_waiters_at_a_rate_limit_poll_less_often_than_a_single_waiter() -> None:
    callers = Callers(2, 1)
    callers.run(40, most_s=2 * Callers.PERIOD_S)
    assert callers.counts["read"] / 40 / 2 < 30  # a single waiter polls 30 times in a period


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_a_client_that_keeps_losing_gets_into_a_queue_that_others_write_all_the_time(seed: int) -> None:
    readers = Readers(seed)
    readers.run(5, most_s=200.0)
    assert len(readers.waits) > 500
    assert max(readers.waits) < 9.0  # the time after which a storm reports a waiter that is not in its queue


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_the_retries_of_many_clients_do_not_keep_a_busy_store_from_serving_them(seed: int) -> None:
    competitors = Competitors(0.02, seed)
    competitors.run(40, most_s=60.0)
    assert +competitors.counts == {"served": 40}


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_a_client_that_has_lost_under_contention_is_not_overtaken_for_long_by_those_that_won(seed: int) -> None:
    size = 32
    returners = Returners(seed)
    returners.run(size, most_s=2.0)
    assert len(returners.overtaken) > 10 * size
    assert max(returners.overtaken) < 3 * size


def test_a_rate_limits_waiters_do_not_poll_more_often_with_an_exact_clock() -> None:
    rough, exact = Callers(1, 1), Callers(1, 1)
    exact._engine.store.time = lambda timeout_s: 1e9 + exact.now  # type: ignore[method-assign]
    for callers in (rough, exact):
        callers.run(3, most_s=5 * Callers.PERIOD_S)
    assert exact.counts["read"] < rough.counts["read"] / 2
