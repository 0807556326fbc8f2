"""Programs whose callers share a client, and have to be admitted in order of arrival."""

import asyncio

import pytest

SIDES = {
    "rwlock": lambda hf, is_heavy: hf.rwlock("catalog").write() if is_heavy else hf.rwlock("catalog").read(),
    "semaphore": lambda hf, is_heavy: hf.semaphore("gpu", permits=4, weight=4 if is_heavy else 1),
}


@pytest.mark.parametrize("side", SIDES.values(), ids=SIDES)
def test_a_light_caller_does_not_overtake_an_earlier_heavy_one_whose_request_is_slow(ahf, side):
    order = []

    async def work(number, is_heavy):
        async with side(ahf, is_heavy):
            order.append(number)

    async def main():
        first = await side(ahf.other(), True).acquire()
        tasks = []
        for number, is_heavy in enumerate([False, False, False, True, False]):
            tasks.append(asyncio.create_task(work(number, is_heavy)))
            await ahf.clock.advance(0.01)
        with ahf.engine.unavailable(times=1, op="enter"):  # the heavy caller has to send its request again
            await first.release()
            await ahf.clock.advance(1)
        await asyncio.gather(*tasks)

    asyncio.run(main())
    assert order[3:] == [3, 4]
