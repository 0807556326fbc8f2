"""`Lock.holders` and `Lock.waiters` tell held and waiting time apart, on every engine."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any

import pytest

from holdfast import Claimant
from holdfast.lab.servers import eventually
from holdfast.model import WaitedClaim
from tests.support.apis import Api, go


def test_a_wait_does_not_count_as_held(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        lock = hf.semaphore("x", 3, weight=2, payload=b"job 7")
        assert (await go(lock.holders()), await go(lock.waiters())) == ([], [])
        await go(hf.other().semaphore("x", 3, weight=3, max_hold_s=40).acquire())
        lease = await go(lock.acquire(100))
        await go(hf.clock.advance(5))
        (one,) = await go(lock.holders())
        rounded = replace(one, waited_s=round(one.waited_s), held_s=round(one.held_s))
        assert rounded == Claimant(hf.session.owner, lease.token, b"job 7", 2, 40, 5)

    api.run(scenario)


@pytest.mark.parametrize(
    ("times_waits", "others", "is_reported"), [(False, 255, True), (False, 256, False), (True, 0, False)]
)
def test_a_wait_is_reported_only_if_the_engine_cannot_time_it_and_the_client_has_few_claims(
    api: Api, times_waits: bool, others: int, is_reported: bool
) -> None:
    async def scenario(hf: Any) -> None:
        hf.engine.capabilities = replace(hf.engine.capabilities, times_waits=times_waits)
        kept = [await go(hf.lock(f"kept{number}").acquire()) for number in range(others)]
        await go(hf.other().lock("x", max_hold_s=2).acquire())
        lease = await go(hf.lock("x").acquire(10))
        assert isinstance(lease._claim_state.claim, WaitedClaim) is is_reported
        assert all(one.is_held for one in kept)

    api.run(scenario)


@pytest.mark.live
@pytest.mark.parametrize("engine", ["sqlite", "redis", "zookeeper", "etcd", "postgres", "quorum", "mysql"])
def test_a_set_of_locks_waits_and_is_seen_and_extended(
    engine: str, connect: Callable[..., Any], request: pytest.FixtureRequest
) -> None:
    url = request.getfixturevalue(f"{engine}_url")
    first, second = connect(url, owner="first", patience_s=60), connect(url, owner="second", patience_s=60)
    lock = first.lock("b", ttl_s=30)
    lease = lock.acquire()
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(second.locks(["b", "a"], ttl_s=30, renew=False, payload=b"both").acquire, 120)
        eventually(lambda: any(one.waited_s > 1.3 for one in lock.waiters()), 100)
        assert [(one.owner, one.held_s) for one in lock.waiters()] == [("second", 0)]
        assert [(one.owner, one.token) for one in lock.holders()] == [("first", lease.token)]
        assert lock.holders()[0].held_s > 1
        released_at = time.monotonic()
        lease.release()
        leases = waiting.result()
    eventually(lambda: lock.holders()[0].waited_s > 1)
    leases.extend(100)
    (holder,) = lock.holders()
    assert (holder.owner, holder.token, holder.payload) == ("second", leases.get("b").token, b"both")
    assert holder.held_s < time.monotonic() - released_at + 0.5
    leases.release()
    assert lock.holders() == first.lock("a").holders() == []
