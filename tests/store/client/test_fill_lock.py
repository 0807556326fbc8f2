"""Only the first caller waits for an engine that does not answer; the others compute a value without its lock."""

import asyncio
import itertools
from collections.abc import Iterator
from typing import Any

import pytest

from holdfast import testing
from holdfast.core.locks.options import USED_UP_S
from holdfast.errors import AcquireTimeout, Unavailable
from holdfast.model import ClaimView, Snapshot, Turnstile
from holdfast.store.client import fill_lock as module
from holdfast.store.client.fill_lock import REACH_S, RETRY_S, async_fill_lock, fill_lock
from holdfast.store.client.single_flight import RECHECK_S


class Engine:
    """Stands in for a client, its session, lock and lease. ``error``: what an attempt to acquire the lock raises.

    ``holders``: the tokens of those who have the lock, one for each look.
    """

    def __init__(self, is_async: bool, now: list[float]) -> None:
        self.is_async, self.now = is_async, now
        self.error: type[Exception] | None = None
        self.waits: list[float] = []
        self.holders: Iterator[int] = itertools.repeat(7)
        self.session = self.engine = self

    def look(self, turnstile: Turnstile) -> Snapshot:
        claims = (ClaimView("id", next(self.holders), 1, True, "owner", b"", 1.0, 15.0),)
        return Snapshot(turnstile.kind, turnstile.name, 1, claims)

    async def call(self, answer: Snapshot) -> Snapshot:
        return answer

    def lock(self, name: str, reentrant: bool, transaction: bool) -> Engine:
        return self

    def _ignore_threads(self) -> None:
        pass

    def acquire(self, timeout_s: float) -> Any:
        self.waits.append(timeout_s)
        if self.error is not None:
            self.now[0] += timeout_s
            raise self.error("no")
        return self._done(self)

    def release(self) -> Any:
        return self._done(None)

    def _done(self, result: Any) -> Any:
        async def later() -> Any:
            return result

        return later() if self.is_async else result


@pytest.mark.parametrize("is_async", [False, True])
def test_only_the_first_waits_for_an_engine_that_does_not_answer(
    is_async: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = [1000.0]
    monkeypatch.setattr(module, "monotonic", lambda: now[0])
    engine: Any = Engine(is_async, now)

    async def enter() -> None:
        async with async_fill_lock(engine, "store", "key", 21.0):
            pass

    def waits() -> list[float]:
        engine.waits.clear()
        if is_async:
            asyncio.run(enter())
        else:
            with fill_lock(engine, "store", "key", 21.0):
                pass
        return list(engine.waits)

    assert waits() == [REACH_S]
    engine.error = AcquireTimeout
    assert waits() == [REACH_S, RECHECK_S, RECHECK_S], "the lock is taken"
    engine.holders = itertools.count()
    assert waits() == [REACH_S, RECHECK_S], "another one has the lock now, since the first has failed"
    engine.error = Unavailable
    assert waits() == [REACH_S]
    assert waits() == waits() == []
    now[0] += RETRY_S
    assert waits() == [USED_UP_S], "one caller looks whether the engine is back"
    assert waits() == []
    now[0] += RETRY_S
    engine.error = None
    assert waits() == [USED_UP_S]
    assert waits() == [REACH_S]


def test_a_function_that_fills_its_own_key_does_not_wait_for_itself() -> None:
    with testing.client() as hf:
        began = hf.clock.now()
        with fill_lock(hf, "store", "key", 1.0), fill_lock(hf, "store", "key", 1.0):
            assert hf.clock.now() == began
