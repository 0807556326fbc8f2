"""One thread at a time computes a missing value, and the others wait for it, but not for ever."""

import asyncio
import math
import threading
import time

import pytest

from holdfast.store.client import single_flight
from holdfast.store.client.single_flight import AsyncSingleFlight, SingleFlight


@pytest.mark.parametrize("wait_s", [-1, -0.5, 0, 0.001])
def test_a_wait_of_no_time_ends(wait_s: float) -> None:
    flights = SingleFlight()
    with flights.enter("key", 10):
        thread = threading.Thread(target=lambda: flights.enter("key", wait_s).__enter__(), daemon=True)
        thread.start()
        thread.join(60)
        assert not thread.is_alive()


def test_a_wait_may_be_without_end() -> None:
    flights = SingleFlight()
    for _ in range(2):
        with flights.enter("key", math.inf):
            pass


@pytest.mark.parametrize("is_async", [False, True])
def test_waiters_do_not_fail_one_after_the_other(is_async: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """Once one has failed, the others try at the same time."""
    monkeypatch.setattr(single_flight, "RECHECK_S", 0.01)
    if is_async:
        asyncio.run(_fail_together())
        return
    flights, together = SingleFlight(), threading.Barrier(3)

    def compute() -> None:
        with flights.enter("key", math.inf):
            together.wait(60)

    threads = [threading.Thread(target=compute) for _ in range(3)]

    def fail() -> None:
        with flights.enter("key", math.inf):
            for thread in threads:
                thread.start()
            while flights._locks[b"key"].users < 4:
                time.sleep(0.001)
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        fail()
    for thread in threads:
        thread.join(60)
    assert not together.broken


async def _fail_together() -> None:
    flights, together = AsyncSingleFlight(), asyncio.Barrier(3)

    async def compute() -> None:
        async with flights.enter("key", math.inf):
            await asyncio.wait_for(together.wait(), 60)

    async def fail(tasks: list[asyncio.Task[None]]) -> None:
        async with flights.enter("key", math.inf):
            tasks += [asyncio.create_task(compute()) for _ in range(3)]
            await asyncio.sleep(0)
            raise ZeroDivisionError

    tasks: list[asyncio.Task[None]] = []
    with pytest.raises(ZeroDivisionError):
        await fail(tasks)
    await asyncio.gather(*tasks)
