"""Requests that run blocking work under an asynchronous lock, and that time out."""

import asyncio
import threading

import pytest

from holdfast import aio


def test_a_deposit_that_times_out_is_not_overwritten_by_its_retry(url):
    account = {"cents": 0}
    has_read = threading.Event()
    may_write = threading.Event()

    def deposit():
        cents = account["cents"]
        has_read.set()
        may_write.wait(60)
        account["cents"] = cents + 100

    async def main():
        async with aio.connect(url) as hf:

            async def handle():
                async with hf.lock("account:7"):
                    await asyncio.to_thread(deposit)

            first = asyncio.create_task(handle())
            await asyncio.to_thread(has_read.wait, 60)
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(first, 0.01)
            asyncio.get_running_loop().call_later(0.2, may_write.set)
            await handle()

    asyncio.run(main())
    assert account["cents"] == 200


def test_a_thread_that_works_while_its_lease_is_held_stops_at_the_cancellation(url):
    has_begun = threading.Event()

    def work(lease):
        has_begun.set()
        while lease.is_held:
            threading.Event().wait(0.01)

    async def main():
        async with aio.connect(url) as hf:

            async def handle():
                async with hf.lock("x") as lease:
                    await asyncio.to_thread(work, lease)

            task = asyncio.create_task(handle())
            await asyncio.to_thread(has_begun.wait, 60)
            task.cancel()
            async with hf.lock("x", timeout_s=60):
                assert task.cancelled()

    asyncio.run(main())
