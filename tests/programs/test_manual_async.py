"""What the manuals say of asyncio, trio and anyio."""

import asyncio

import pytest

import holdfast
from holdfast import aio


def test_a_lost_lease_cancels_the_body_and_not_the_task(ahf):
    async def work():
        async with ahf.lock("report") as lease:
            lease.lose()
            await asyncio.Event().wait()

    async def main():
        with pytest.raises(holdfast.LeaseLost):
            await work()
        assert not asyncio.current_task().cancelling()

    asyncio.run(main())


def test_the_body_goes_on_without_cancel_on_lost(ahf):
    steps = []

    async def main():
        async with ahf.lock("report", cancel_on_lost=False) as lease:
            lease.lose()
            await ahf.clock.advance(1)
            steps.append(lease.state)

    with pytest.raises(holdfast.LeaseLost):
        asyncio.run(main())
    assert steps == ["LOST"]


def test_cancelled_holders_and_waiters_leave_nothing_behind(ahf):
    @ahf.lock("gpu:{number}")
    async def work(number):
        await asyncio.Event().wait()

    async def main():
        tasks = [asyncio.create_task(work(1)) for _ in range(3)]
        await ahf.clock.advance(1)
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
        assert await ahf.other().lock("gpu:1").acquire(timeout_s=1)

    asyncio.run(main())


def test_one_client_serves_one_event_loop_after_another():
    client = aio.connect("memory://")

    async def main():
        async with client.lock("report", timeout_s=30) as lease:
            return lease.token

    assert asyncio.run(main()) < asyncio.run(main())
    asyncio.run(client.aclose())


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_the_same_names_are_awaited_on_both_backends(url, backend):
    import anyio

    async def main():
        async with aio.connect(url) as hf:
            async with await hf.election("jobs").campaign() as leadership, await hf.group("web").join(b"here"):
                await (await hf.cell("jobs").open(leadership)).put(b"1")
                assert len(await hf.group("web").members()) == 1
            with anyio.CancelScope() as scope:
                async with hf.lock("report"):
                    scope.cancel()
                    await anyio.sleep_forever()
            async with hf.lock("report", timeout_s=5):
                return (await hf.cell("jobs").read()).value

    assert anyio.run(main, backend=backend) == b"1"
