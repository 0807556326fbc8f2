"""Latches, in virtual time. The simulator's workload `latch` adds faults at random moments."""

import asyncio
from typing import Any

import pytest

from holdfast import AcquireTimeout, Misuse, StaleToken
from holdfast.core import cell as cells
from tests.support.apis import Api, go


def test_a_name_counts_once_and_the_latch_stays_open_until_it_is_reset(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        latch = hf.latch("l", 2)
        assert [await go(latch.count_down("a")) for _ in range(2)] == [1, 1]
        with pytest.raises(AcquireTimeout, match="1 of 2 parties have not counted down"):
            await go(latch.wait(0))
        assert [await go(latch.count_down(name)) for name in "bc"] == [0, 0]
        await go(hf.other().latch("l", 2).wait(0))
        with pytest.raises(Misuse, match="parties=2, not 3"):
            await go(hf.latch("l", 3).count_down("d"))
        await go(hf.latch("l", 3).reset())
        assert await go(hf.latch("l", 3).count_down("a")) == 2
        assert [await go(latch.drop()), await go(latch.drop()), await go(latch.remaining())] == [True, False, 2]

    api.run(scenario)


def test_a_slow_waiter_sees_that_the_latch_was_open_before_its_reset() -> None:
    async def scenario(hf: Any) -> None:
        slow = hf.other()
        waiting = asyncio.create_task(slow.latch("l", 1).wait(1000))
        await hf.clock.advance(0)
        slow.session.turnstile_watchers.clear()  # it hears nothing until its next poll
        await hf.latch("l", 1).count_down("a")
        await hf.latch("l", 1).reset()
        await hf.clock.advance(1001)
        await waiting

    Api("aio").run(scenario)


def test_a_count_whose_reply_was_lost_is_not_repeated_in_the_next_round(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(hf: Any) -> None:
        latch, put, resets = hf.latch("l", 1), cells.put, list[Any]()

        async def overtaken(*args: Any) -> None:
            await put(*args)
            monkeypatch.undo()
            resets.append(asyncio.create_task(hf.other().latch("l", 1).reset()))
            await hf.clock.advance(0)
            raise StaleToken("the reply was lost, and the second attempt was refused")

        monkeypatch.setattr(cells, "put", overtaken)
        await latch.count_down("a")
        await resets[0]
        assert await latch.remaining() == 1

    Api("aio").run(scenario)


def test_each_waiter_returns_although_the_first_drops_the_latch() -> None:
    async def wait_and_drop(hf: Any) -> None:
        await hf.latch("l", 1).wait()
        await hf.latch("l", 1).drop()

    async def scenario(hf: Any) -> None:
        waits = [asyncio.create_task(wait_and_drop(hf.other())) for _ in range(3)]
        await hf.clock.advance(0)
        await hf.latch("l", 1).count_down("a")
        await hf.clock.advance(2)
        assert [wait.result() for wait in waits] == [None] * 3
        assert not await hf.latch("l", 1).drop()

    Api("aio").run(scenario)


@pytest.mark.parametrize("has_opened", [False, True])
def test_a_waiter_whose_latch_was_dropped_is_told_even_if_the_name_is_used_again(has_opened: bool) -> None:
    async def scenario(hf: Any) -> None:
        slow, latch = hf.other(), hf.latch("l", 1)
        waiting = asyncio.create_task(slow.latch("l", 1).wait())
        await hf.clock.advance(0)
        slow.session.turnstile_watchers.clear()  # it hears nothing until its next poll
        if has_opened:
            await latch.count_down("a")
        await asyncio.gather(latch.drop(), hf.clock.advance(2))
        later = asyncio.create_task(latch.wait())
        await hf.clock.advance(10)
        with pytest.raises(Misuse, match="dropped during this wait"):
            waiting.result()
        await latch.count_down("a")
        await later

    Api("aio").run(scenario)


def test_a_waiter_that_cannot_write_waits_all_the_same() -> None:
    async def scenario(hf: Any) -> None:
        with hf.engine.unavailable(op="enter"):
            waiting = asyncio.create_task(hf.other().latch("l", 1).wait())
            await hf.clock.advance(60)
        await hf.latch("l", 1).count_down("a")
        await hf.clock.advance(60)
        waiting.result()

    Api("aio").run(scenario)


def test_a_large_record_is_read_again_if_a_new_one_has_reached_its_version(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        reader, writer = hf.latch("l", 50), hf.other().latch("l", 50)
        for party in range(30):
            await go(writer.count_down(str(party)))
        assert [await go(reader.remaining()) for _ in range(2)] == [20, 20]
        version = (await go(hf.cell("latch:l").read())).version
        await go(writer.drop())
        while (await go(hf.cell("latch:l").read())).version < version:
            await go(writer.count_down("the same"))
        assert (await go(hf.cell("latch:l").read())).version == version
        assert await go(reader.remaining()) == 49

    api.run(scenario)
