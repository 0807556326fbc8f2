"""Worker ids, in virtual time."""

import asyncio
import dataclasses
import gc
from pathlib import Path
from typing import Any

import pytest

import holdfast
from holdfast import AcquireTimeout
from holdfast.core import worker_ids
from holdfast.model import Page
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
        await asyncio.gather(dying.worker_id("w", 1, ttl_s=10), hf.clock.advance(1))
        gc.collect()
        waiting = asyncio.create_task(hf.worker_id("w", 1))
        await hf.clock.advance(30)
        assert not waiting.done()
        dying.session.detach(*dying.session.claim_states.values())
        await hf.clock.advance(13)
        assert waiting.result().number == 0

    Api("aio").run(scenario)


@pytest.mark.parametrize(("engine", "least_s"), [("memory", 0.002), ("sqlite", 1)])
def test_a_number_is_unused_for_a_while_between_two_holders(engine: str, least_s: float, tmp_path: Path) -> None:
    with holdfast.connect("memory://rest" if engine == "memory" else f"sqlite:///{tmp_path}/rest.db") as hf:
        hf.worker_id("w", 1).release()
        released_at = hf.session.runtime.now()
        assert hf.worker_id("w", 1, timeout_s=0).is_held
        assert hf.session.runtime.now() >= released_at + least_s


def test_a_worker_id_hardly_moves_the_clock_of_a_test(hf: Any) -> None:
    lease = hf.lock("other", ttl_s=1, renew=False).acquire()
    hf.worker_id("w")
    assert lease.is_held


@pytest.mark.parametrize("how", ["lost", "cancelled"])
def test_a_number_that_ends_before_its_first_use_is_neither_returned_nor_kept(how: str, monkeypatch: Any) -> None:
    monkeypatch.setattr(worker_ids, "REST_S", 100.0)

    async def scenario(hf: Any) -> None:
        hf.engine.capabilities = dataclasses.replace(hf.engine.capabilities, scope="fleet")
        taking = asyncio.create_task(hf.worker_id("w", 1, timeout_s=0))
        await hf.clock.advance(0)
        if how == "lost":
            hf.lose("w/0")
        else:
            taking.cancel()
        with pytest.raises(AcquireTimeout if how == "lost" else asyncio.CancelledError):
            await taking
        assert await hf.session.call(hf.session.engine.page("")) == Page(())

    Api("aio").run(scenario)
