"""An asyncio leader is cancelled when it no longer leads."""

import asyncio

import pytest
import trio

from holdfast import LeaseLost, aio, testing


@pytest.mark.parametrize("options", [{"cancel_on_lost": False}, {}], ids=["refused", "default"])
def test_a_lost_leadership_cancels_its_block_unless_that_is_turned_off(options: dict[str, bool]) -> None:
    async def main() -> None:
        async with testing.aio_client() as hf:
            went_on = []

            async def lead() -> None:
                async with await hf.election("e").campaign(b"", None, **options) as leadership:
                    told = asyncio.Event()
                    leadership.on_lost(told.set)
                    hf.lose(leadership)
                    await told.wait()
                    await asyncio.sleep(0)
                    went_on.append(True)

            with pytest.raises(LeaseLost):
                await lead()
            assert bool(went_on) == bool(options)
            task = asyncio.current_task()
            assert task is not None
            assert task.cancelling() == 0

    asyncio.run(main())


def test_a_lost_leadership_cancels_its_block_on_trio() -> None:
    async def lead() -> None:
        async with aio.connect("memory://") as hf, await hf.election("on trio").campaign() as leadership:
            hf.session.registry.revoke(leadership._claim_state, "the test has taken it")
            with trio.fail_after(60):
                await trio.sleep_forever()

    with pytest.raises(LeaseLost):
        trio.run(lead)


def test_a_leader_that_resigns_in_its_block_is_not_cancelled() -> None:
    async def main() -> None:
        async with testing.aio_client() as hf:
            async with await hf.election("e").campaign() as leadership:
                await leadership.resign()
                await hf.clock.advance(60)
            assert leadership.state == "RELEASED"

    asyncio.run(main())
