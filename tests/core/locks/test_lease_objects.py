"""What a holder can rely on from its lease object: in nested acquires, in other tasks, and about its time."""

import asyncio
import weakref
from typing import Any

import pytest

from holdfast import LeaseLost, testing
from holdfast.core.claim_state import REFUTED
from holdfast.core.locks.lease import LeaseBase
from tests.support.apis import Api, go
from tests.support.stage import Stage


@pytest.mark.parametrize("limit", [{"max_hold_s": 3}, {"renew": False}])
def test_a_holder_may_wait_for_its_own_lease_if_that_ends_by_itself(limit: dict[str, Any]) -> None:
    with testing.client() as hf:
        with pytest.raises(LeaseLost), hf.lock("x", ttl_s=5, **limit) as first:
            second = hf.lock("x").acquire(timeout_s=60)
        assert (first.state, second.state) == ("LOST", "HELD")
        second.release()


def test_a_long_hold_does_not_keep_its_released_nested_leases_in_memory(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        lock = hf.lock("x", reentrant=True)
        outer = await go(lock.acquire())
        nested: weakref.WeakSet[Any] = weakref.WeakSet()
        for _ in range(10):
            inner = await go(lock.acquire())
            nested.add(inner)
            await go(inner.release())
        assert list(nested) == [inner]
        assert outer.is_held
        await go(outer.release())

    api.run(scenario)


def test_a_task_that_waits_for_the_loss_of_a_given_lease_is_told_when_the_client_closes() -> None:
    async def main() -> None:
        async with testing.aio_client() as hf:
            lease = await hf.lock("x").acquire()
            worker = asyncio.create_task(lease.wait_lost())
            await asyncio.sleep(0)
        assert await worker is True

    asyncio.run(main())


def test_a_task_that_has_set_a_callback_on_a_given_lease_is_told_when_the_client_closes() -> None:
    async def work(lease: Any, stop: asyncio.Event) -> None:
        lease.on_lost(stop.set)
        await stop.wait()

    async def main() -> None:
        stop = asyncio.Event()
        async with testing.aio_client() as hf:
            lease = await hf.lock("x").acquire()
            worker = asyncio.create_task(work(lease, stop))
            await asyncio.sleep(0)
        assert lease.state == "LOST"
        await worker

    asyncio.run(main())


def test_a_lease_that_the_engine_has_denied_to_the_helper_process_has_no_time_left(stage: Stage) -> None:
    claim_state = stage.hold()
    lease = LeaseBase(stage.session, claim_state)
    assert lease.remaining_s > 0
    claim_state.validity.helper_deadline = lambda: REFUTED
    assert lease.remaining_s == 0


def test_each_release_of_a_lost_reentrant_lock_raises(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        lock = hf.lock("x", reentrant=True, ttl_s=5, renew=False)
        outer = await go(lock.acquire())
        inner = await go(lock.acquire())
        await go(hf.clock.advance(6))
        for lease in (inner, outer):
            with pytest.raises(LeaseLost):
                await go(lease.release())
            assert lease.state == "LOST"

    api.run(scenario)


@pytest.mark.parametrize("on_unsure", ["pass", "raise"])
def test_a_nested_lease_treats_a_failed_renewal_as_its_lock_says(on_unsure: Any) -> None:
    with testing.client() as hf:
        lock = hf.lock("x", reentrant=True, ttl_s=30, on_unsure=on_unsure)
        with lock, lock as inner, hf.engine.unavailable(op="renew"):
            hf.clock.advance(20)
            assert inner.state == "UNSURE"
            if on_unsure == "pass":
                inner.ensure_held()
            else:
                with pytest.raises(LeaseLost, match="could not be renewed"):
                    inner.ensure_held()


def test_the_check_of_a_released_lease_says_that_it_was_released() -> None:
    with testing.client() as hf:
        lease = hf.lock("x").acquire()
        lease.release()
        with pytest.raises(LeaseLost, match="no longer held: it was released"):
            lease.ensure_held()


def test_a_nested_acquire_that_loses_a_race_does_not_keep_the_lock_taken(stage: Stage) -> None:
    outer = LeaseBase(stage.session, stage.hold())
    winner = outer._twin()
    loser = outer._twin()
    assert winner._join(outer)
    assert not loser._join(outer)
    assert not winner._let_go()
    assert outer._let_go(), "the last release has to free the lock"
