"""Worker ids, in virtual time."""

from __future__ import annotations

import asyncio
import gc
from typing import Any

import pytest

from holdfast import AcquireTimeout
from holdfast.core import worker_ids
from tests.support.apis import Api, go


def test_a_process_gets_the_smallest_number_that_is_free(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(worker_ids, "REST_S", 0.0)

    async def scenario(hf: Any) -> None:
        leases = [await go(hf.worker_id("a/7", 20)) for _ in range(20)]
        assert [lease.number for lease in leases] == list(range(20))
        with pytest.raises(AcquireTimeout, match="all 20 worker ids of 'a/7' are taken"):
            await go(hf.worker_id("a/7", 20, timeout_s=0))
        assert not any(lease.wanted for lease in leases)
        await go(leases[17].release())
        await go(leases[3].release())
        again = await go(hf.other().worker_id("a/7", 20))
        assert (again.number, again.token > leases[3].token) == (3, True)

    api.run(scenario)


def test_a_number_is_kept_while_its_process_lives_and_goes_to_a_waiter_after_its_death() -> None:
    async def scenario(hf: Any) -> None:
        dying = hf.other()
        await asyncio.gather(dying.worker_id("w", 1, ttl_s=10), hf.clock.advance(1))
        gc.collect()
        waiting = asyncio.create_task(hf.worker_id("w", 1))
        await hf.clock.advance(30)
        assert not waiting.done()
        dying.session.detach(*dying.session.claim_states.values())
        await hf.clock.advance(13)
        assert waiting.result().number == 0

    Api("aio").run(scenario)


def test_a_number_is_unused_for_a_second_between_two_holders(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        await go((await go(hf.worker_id("w", 1))).release())
        released_at = hf.session.runtime.now()
        again = await go(hf.other().worker_id("w", 1, timeout_s=0))
        assert again.is_held
        assert hf.session.runtime.now() >= released_at + 1

    api.run(scenario)


@pytest.mark.parametrize("how", ["lost", "cancelled"])
def test_a_number_that_ends_before_its_first_use_is_neither_returned_nor_kept(how: str) -> None:
    async def scenario(hf: Any) -> None:
        taking = asyncio.create_task(hf.worker_id("w", 1, timeout_s=0))
        await hf.clock.advance(0)
        if how == "lost":
            hf.lose("w/0")
        else:
            taking.cancel()
        with pytest.raises(AcquireTimeout if how == "lost" else asyncio.CancelledError):
            await taking
        assert not await hf.session.call(hf.session.engine.list(""))

    Api("aio").run(scenario)
