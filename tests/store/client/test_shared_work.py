"""Work that the callers of a store share does not die with one of them, and many callers do not spoil it."""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from holdfast import ShardedStore, aio
from holdfast.errors import Misuse, Unavailable
from holdfast.lab.servers.server import eventually
from holdfast.store.client import aio as module
from holdfast.store.client import single_flight
from holdfast.store.client.async_running import AsyncRunningStore
from holdfast.store.client.single_flight import AsyncSingleFlight


@pytest.fixture
def store(tmp_path: Path) -> aio.ShardedStore:
    return aio.ShardedStore.cache([f"sqlite:///{tmp_path}/a.db"], within_s=60, keep=False)


@pytest.fixture
def locked(monkeypatch: pytest.MonkeyPatch) -> list[bool]:
    """For each caller that came to the lock between processes, whether it asked for that lock."""
    asked: list[bool] = []

    @contextlib.asynccontextmanager
    async def fill_lock(client: object, *_: object) -> AsyncGenerator[None]:
        asked.append(client is not None)
        yield

    monkeypatch.setattr(module, "async_fill_lock", fill_lock)
    return asked


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.001)


async def queued(flights: AsyncSingleFlight, count: int) -> None:
    await until(lambda: b"k" in flights._locks and flights._locks[b"k"].users == count)


@pytest.mark.parametrize(("cancels", "order"), [(0, [0]), (3, [0, 5, 1, 4])])
def test_the_newest_and_the_oldest_waiter_take_over_cancelled_fills_and_the_others_only_read(
    store: aio.ShardedStore, locked: list[bool], cancels: int, order: list[int]
) -> None:
    async def main() -> None:
        tasks: list[Any] = []
        fillers: list[int] = []
        may_end = asyncio.Event()

        async def fill() -> bytes:
            fillers.append(tasks.index(asyncio.current_task()))
            await may_end.wait()
            return b"value"

        async with store, aio.connect("memory://") as hf:
            flights = (await store._open()).flights
            for count in range(1, 7):
                tasks.append(asyncio.create_task(store.get_or_fill("k", fill, lock=hf, wait_s=600)))
                await queued(flights, count)
            for number in range(cancels):
                await until(lambda number=number: len(fillers) > number)
                tasks[fillers[number]].cancel()
            may_end.set()
            results = await asyncio.gather(*tasks, return_exceptions=True)
        assert results.count(b"value") == 6 - cancels
        assert fillers == order
        assert locked == [True, True, False, False][: cancels + 1]

    asyncio.run(main())


def test_a_cancelled_waiter_starts_no_stampede(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(single_flight, "RECHECK_S", 0.001)
    flights = AsyncSingleFlight()

    async def wait() -> None:
        async with flights.enter("k", 600):
            pass

    async def main() -> None:
        async with flights.enter("k", 600):
            hasty, patient = [asyncio.create_task(wait()) for _ in range(2)]
            await queued(flights, 3)
            hasty.cancel()
            await asyncio.sleep(0.05)
            assert not patient.done()
        await patient

    asyncio.run(main())


@pytest.mark.parametrize("queue_moves", [False, True])
def test_a_late_update_passes_a_stuck_one_but_is_turned_away_from_a_queue_that_moves(
    store: aio.ShardedStore, monkeypatch: pytest.MonkeyPatch, queue_moves: bool
) -> None:
    now = [0.0]
    monkeypatch.setattr(single_flight, "monotonic", lambda: now[0])
    monkeypatch.setattr(single_flight, "RECHECK_S", 0.001)

    async def main() -> None:
        async with store:
            updates = (await store._open()).updates
            async with updates.enter("k", 600) as ahead:
                late = asyncio.create_task(store.incr("k"))
                await queued(updates, 2)
                now[0] = 31
                if not queue_moves:
                    assert await late == 1
                    return
                ahead.finish(has_value=True)
                await asyncio.sleep(0.05)
                assert not late.done(), "it has time left"
                now[0] = 59.9
                with pytest.raises(Unavailable, match="nothing was written"):
                    await late
            assert await store.get("k") is None

    asyncio.run(main())


@pytest.mark.parametrize("stuck_from_s", [0, 25, 58])
def test_a_thread_passes_a_stuck_update_even_if_the_queue_has_moved_before(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, stuck_from_s: int
) -> None:
    now = [0.0]
    monkeypatch.setattr(single_flight, "monotonic", lambda: now[0])
    timeouts_s = single_flight.FlightCaller.timeouts_s
    waiters: list[object] = []

    def briefly(caller: single_flight.FlightCaller[Any], wait_s: float, extra_s: float) -> Iterator[float]:
        for _ in timeouts_s(caller, wait_s, extra_s):
            waiters.append(caller)
            yield 0.001

    monkeypatch.setattr(single_flight.FlightCaller, "timeouts_s", briefly)
    with ShardedStore.cache([f"sqlite:///{tmp_path}/a.db"], within_s=60, keep=False) as store:
        updates = store._open().updates
        with ThreadPoolExecutor() as pool, updates.enter("k", 600) as ahead:
            late = pool.submit(store.incr, "k")
            eventually(lambda: len(waiters) > 1)
            ahead.finish(has_value=True)
            ahead.flight.taken_at = stuck_from_s
            now[0] = 59.9
            if stuck_from_s < 45:
                assert late.result() == 1
            else:
                assert isinstance(late.exception(), Unavailable), "a holder that has just begun is not stuck"
                assert store.get("k") is None


@pytest.mark.parametrize("ending", ["opens", "fails", "is closed"])
def test_the_first_connection_outlives_its_caller_but_not_the_store(
    store: aio.ShardedStore, monkeypatch: pytest.MonkeyPatch, ending: str
) -> None:
    begin = AsyncRunningStore.begin
    attempts: list[AsyncRunningStore] = []
    may_end = asyncio.Event()

    async def slowly(running: AsyncRunningStore) -> None:
        attempts.append(running)
        await may_end.wait()
        if ending == "fails" and len(attempts) == 1:
            raise Unavailable("not yet")
        await begin(running)

    async def main() -> None:
        async with store:
            first, second = [asyncio.create_task(store.get("k")) for _ in range(2)]
            await until(lambda: attempts)
            first.cancel()
            await asyncio.wait([first])
            if ending == "is closed":
                await store.aclose()
                may_end.set()
                with pytest.raises(Misuse, match="closed"):
                    await second
            else:
                may_end.set()
                assert await second is None
        assert len(attempts) == (2 if ending == "fails" else 1)

    monkeypatch.setattr(AsyncRunningStore, "begin", slowly)
    asyncio.run(main())
