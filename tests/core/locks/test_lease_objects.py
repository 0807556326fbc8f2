"""What the holder of a lease can rely on when the same work acquires the lock again."""

from __future__ import annotations

import weakref
from typing import Any

import pytest

from holdfast import LeaseLost, testing
from tests.support.apis import Api, go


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
