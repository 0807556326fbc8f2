"""`batched` on the fake clients: its timeouts follow the simulated clock, and a test can make it fail."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from holdfast import AcquireTimeout, BatchFailed, LeaseLost, Unavailable, testing

LONG_S = 60


def sizes(lease, items):
    return [len(items)] * len(items)


async def async_sizes(lease, items):
    return sizes(lease, items)


@pytest.fixture
def hf():
    with testing.client() as client:
        yield client


@pytest.fixture
def pool(hf):
    with ThreadPoolExecutor(4) as executor:
        yield executor
        hf.close()  # which ends the calls of a failed test


def test_waiting_items_time_out_on_the_simulated_clock_and_the_others_share_a_batch(hf, pool):
    with hf.other().lock("x"):
        calls = [pool.submit(hf.batched("x", timeout_s=timeout_s).call, sizes, 1) for timeout_s in (100, None, None)]
        hf.clock.advance(100, waiters=3)
        assert type(calls[0].exception(LONG_S)) is AcquireTimeout
    assert [call.result(LONG_S) for call in calls[1:]] == [2, 2]


def test_the_tests_own_call_times_out_without_advance(hf):
    began = hf.clock.now()
    with hf.other().lock("x"), pytest.raises(AcquireTimeout):
        hf.batched("x", timeout_s=3600).call(sizes, 1)
    assert hf.clock.now() - began == pytest.approx(3600, abs=1)


@pytest.mark.parametrize("max_hold_s", [None, 50])
@pytest.mark.parametrize("sleeps", [False, True], ids=["event", "sleep"])
def test_the_clock_advances_while_the_function_blocks(hf, pool, max_hold_s, sleeps):
    has_begun = threading.Event()
    may_end = threading.Event()

    def block(lease, items):
        has_begun.set()
        while sleeps and not may_end.is_set():
            time.sleep(0.2)
        assert may_end.wait(LONG_S)
        return items

    call = pool.submit(hf.batched("x", ttl_s=30, max_hold_s=max_hold_s).call, block, 7)
    assert has_begun.wait(LONG_S)
    try:
        hf.clock.advance(100, waiters=1)
    finally:
        may_end.set()
    if max_hold_s is None:
        assert call.result(LONG_S) == 7
    else:
        assert type(call.exception(LONG_S)) is LeaseLost


def test_the_function_can_advance_the_clock_and_lose_its_lease(hf):
    def lose(lease, items):
        hf.clock.advance(100)
        assert lease.is_held
        hf.lose("x")
        return items

    with pytest.raises(LeaseLost) as lost:
        hf.batched("x").call(lose, 7)
    assert lost.value.result == 7


def test_a_timeout_inside_the_function_expires(hf, pool):
    def wait(lease, items):
        hf.lock("inner").acquire(timeout_s=20)

    with hf.other().lock("inner"):
        error = pool.submit(hf.batched("x").call, wait, 1).exception(LONG_S)
    assert (type(error), type(error.__cause__)) == (BatchFailed, AcquireTimeout)


def test_a_call_fails_during_an_outage_and_works_afterwards(hf):
    with hf.engine.unavailable(), pytest.raises(Unavailable):
        hf.batched("x", timeout_s=20).call(sizes, 1)
    assert hf.batched("x", timeout_s=600).call(sizes, 1) == 1


def run(scenario):
    async def main():
        async with asyncio.timeout(LONG_S), testing.aio_client() as hf:
            await scenario(hf)

    asyncio.run(main())


def test_waiting_tasks_time_out_on_the_simulated_clock_and_the_others_share_a_batch():
    async def scenario(hf):
        async with hf.other().lock("x"):
            batches = [hf.batched("x", timeout_s=timeout_s) for timeout_s in (100, None, None)]
            calls = [asyncio.create_task(batched.call(async_sizes, 1)) for batched in batches]
            await hf.clock.advance(99)
            assert not calls[0].done()
            await hf.clock.advance(1)
            assert type(calls[0].exception()) is AcquireTimeout
        assert await asyncio.gather(*calls[1:]) == [2, 2]

    run(scenario)


def test_an_async_function_keeps_its_lease_until_the_test_takes_it_away():
    async def hang(lease, items):
        await asyncio.Event().wait()

    async def scenario(hf):
        call = asyncio.create_task(hf.batched("x").call(hang, 1))
        await hf.clock.advance(100)
        assert not call.done()
        hf.lose("x")
        with pytest.raises(LeaseLost):
            await call

    run(scenario)


def test_a_timeout_inside_an_async_function_expires():
    async def scenario(hf):
        async def wait(lease, items):
            await hf.lock("inner").acquire(timeout_s=20)

        async with hf.other().lock("inner"):
            with pytest.raises(BatchFailed, match="AcquireTimeout"):
                await hf.batched("x").call(wait, 1)

    run(scenario)


def test_an_async_call_fails_during_an_outage_and_works_afterwards():
    async def scenario(hf):
        with hf.engine.unavailable(), pytest.raises(Unavailable):
            await hf.batched("x", timeout_s=20).call(async_sizes, 1)
        assert await hf.batched("x", timeout_s=600).call(async_sizes, 1) == 1

    run(scenario)
