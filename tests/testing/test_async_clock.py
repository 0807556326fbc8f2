"""The simulated clock for asyncio moves by itself only while nobody advances it."""

import asyncio
import threading

import pytest

from holdfast import testing
from holdfast.model import NEVER_S
from holdfast.testing import tasks
from holdfast.testing.tasks import START_S, AsyncClock, FakeTaskMailbox


@pytest.mark.parametrize("head_start", [1, 2, 3, 10])
def test_a_sleep_that_has_begun_to_move_the_clock_gives_way_to_advance(head_start, monkeypatch):
    monkeypatch.setattr(tasks, "MAX_ITERATIONS", 200)
    clock = AsyncClock()

    async def wait(seconds, moves_after_s):
        mailbox = FakeTaskMailbox(asyncio.get_running_loop(), threading.get_ident())
        await clock.wait(mailbox, clock.now() + seconds, moves_after_s)

    async def tick():
        while True:
            await wait(1, NEVER_S)

    async def main():
        ticker = asyncio.create_task(tick())
        sleeper = asyncio.create_task(wait(1000, 0.0))
        for _ in range(head_start):
            await asyncio.sleep(0)
        await clock.advance(50)
        assert not sleeper.done()
        assert clock.now() == START_S + 50
        ticker.cancel()
        sleeper.cancel()

    asyncio.run(main())


def test_the_pauses_of_a_consumer_do_not_wait_as_long_as_other_waits(monkeypatch):
    monkeypatch.setattr(tasks, "REAL_S", 1000.0)

    async def main():
        async with testing.aio_client() as hf, await hf.partitions("log", 1).join() as share:
            times = []

            async def idle_step(lease):
                times.append(hf.clock.now())
                if len(times) == 4:
                    share.stop()

            await asyncio.wait_for(share.run(idle_step), 30)
            assert times[-1] - times[0] == pytest.approx(0.3, abs=0.02)

    asyncio.run(main())
