"""More callers want a lock than it can serve."""

import asyncio
import statistics

import pytest

from holdfast import AcquireTimeout, Unavailable, aio

BUYERS = 60
WAVES = 7


@pytest.mark.slow
@pytest.mark.since("0.3.0")
@pytest.mark.fails_on("0.4.0")
def test_buyers_that_mongodb_cannot_serve_in_time_stay_out_of_its_queue(mongodb_url):
    """Their writes would crowd out the hand-overs. Unlike a rate of sales, their number needs no idle machine."""

    async def give_up(shop):
        with pytest.raises((AcquireTimeout, Unavailable)):  # a busy machine may not answer in time
            await shop.lock("stock", timeout_s=1).acquire()

    async def count_queued_in_a_wave(shop, stock):
        wave = asyncio.gather(*(give_up(shop) for _ in range(BUYERS)))
        queued = set()
        while not wave.done():
            queued.update(waiter.token for waiter in await stock.waiters())
            await asyncio.sleep(0.2)
        await wave
        return len(queued)

    async def main():
        async with aio.connect(mongodb_url) as shop, aio.connect(mongodb_url) as other:
            stock = other.lock("stock", ttl_s=60)
            async with stock:
                return [await count_queued_in_a_wave(shop, stock) for _ in range(WAVES)]

    counts = asyncio.run(main())
    assert 1 <= statistics.median(counts) <= 8, counts
