"""Worker ids, in virtual time."""

from __future__ import annotations

import asyncio
import gc
from typing import Any

import pytest

from holdfast import AcquireTimeout
from tests.support.apis import Api, go


def test_a_process_gets_the_smallest_number_that_is_free(api: Api) -> None:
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
        await dying.worker_id("w", 1, ttl_s=10)
        gc.collect()
        waiting = asyncio.create_task(hf.worker_id("w", 1))
        await hf.clock.advance(30)
        assert not waiting.done()
        dying.session.detach(*dying.session.claim_states.values())
        await hf.clock.advance(12)
        assert waiting.result().number == 0

    Api("aio").run(scenario)
