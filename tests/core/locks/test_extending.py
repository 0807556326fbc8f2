"""`Lease.extend` moves the end of a lease, and never beyond what the engine has confirmed."""

from collections.abc import Iterator
from typing import Any
from unittest.mock import Mock

import pytest

from holdfast import LeaseLost, Misuse, Unavailable
from holdfast._runtime.threads import drive
from holdfast.core.locks import lease as leases
from holdfast.core.locks.options import LockSpec
from holdfast.sync import Lease
from tests.support.apis import Api, go
from tests.support.scripted import LOCK, START_S, Runtime, reply_lost, request_lost

LIMITS = [{"renew": False}, {"max_hold_s": 10}]


@pytest.mark.parametrize("limit", LIMITS, ids=str)
@pytest.mark.parametrize("sticky", [False, True])
def test_a_lease_lasts_while_it_is_extended_and_no_longer(api: Api, limit: dict[str, Any], sticky: bool) -> None:
    async def scenario(hf: Any) -> None:
        rival = hf.other().lock("x")
        lease = await go(hf.lock("x", ttl_s=10, sticky=sticky, **limit).acquire())
        for seconds in (5, 12, 40, 5):
            await go(lease.extend(seconds))
            await go(hf.clock.advance(seconds - 1))
            assert (lease.is_held, await go(rival.try_acquire())) == (True, None)
        assert lease.remaining_s == pytest.approx(1)
        await go(hf.clock.advance(1.1))
        with pytest.raises(LeaseLost, match=r"longer than extend\(\) allows|already lost"):
            await go(lease.extend(5))
        await go((await go(rival.acquire(timeout_s=0))).release())

    api.run(scenario)


@pytest.mark.parametrize("limit", [*LIMITS, {}], ids=str)
def test_extending_neither_shortens_a_lease_nor_adds_up(api: Api, limit: dict[str, Any]) -> None:
    async def scenario(hf: Any) -> None:
        lease = await go(hf.lock("x", ttl_s=10, **limit).acquire())
        for _ in range(20):
            await go(lease.extend(1))
        await go(hf.clock.advance(9))
        assert lease.is_held
        await go(hf.clock.advance(2))
        assert lease.is_held == (not limit)

    api.run(scenario)


def test_the_next_use_of_a_sticky_lock_inherits_no_extension(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        lock = hf.lock("x", ttl_s=10, renew=False, sticky=True)
        first = await go(lock.acquire())
        await go(first.extend(100))
        await go(first.release())
        second = await go(lock.acquire())
        with pytest.raises(LeaseLost):
            await go(first.extend(100))
        await go(hf.clock.advance(11))
        assert not second.is_held

    api.run(scenario)


def test_an_extension_goes_with_a_detached_lease(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        lease = await go(hf.lock("x", ttl_s=10, max_hold_s=5).acquire())
        await go(lease.extend(30))
        attached = await go(hf.other().attach(await go(lease.detach())))
        with pytest.raises(LeaseLost, match="detached"):
            await go(lease.extend(100))
        await go(hf.clock.advance(29))
        assert attached.is_held
        await go(hf.clock.advance(2))
        assert not attached.is_held

    api.run(scenario)


@pytest.mark.parametrize("seconds", [0, -1, None, "5", True, float("nan"), float("inf")])
def test_a_bad_number_of_seconds_is_refused(runtime: Runtime, seconds: Any) -> None:
    with pytest.raises(Misuse, match="finite number of seconds"):
        acquired(runtime).extend(seconds)


@pytest.fixture
def runtime() -> Iterator[Runtime]:
    made = Runtime()
    yield made
    made.close()


def acquired(runtime: Runtime) -> Lease:
    """Return a lease of 10 s without renewals, a second after its start."""
    claim_state = leases.new_claim_state(runtime.session, LockSpec(LOCK, ttl_s=10, renew=False))
    assert drive(leases.try_acquire(runtime.session, claim_state))
    runtime.pass_time(1)
    return Lease(runtime.session, claim_state)


@pytest.mark.parametrize("loss", [request_lost, reply_lost])
def test_an_extension_without_a_reply_moves_no_deadline(runtime: Runtime, loss: Any) -> None:
    lease = acquired(runtime)
    runtime.answers["renew"] = [loss]
    runtime.renewer_at(0)
    with pytest.raises(Unavailable, match="did not confirm"):
        lease.extend(100)
    assert (lease.state, runtime.time + lease.remaining_s < START_S + 10) == ("UNSURE", True)


def test_extending_an_evicted_lease_raises(runtime: Runtime) -> None:
    lease = acquired(runtime)
    runtime.ask(runtime.engine.leave(LOCK, runtime.look().claims[0].id, False))
    runtime.renewer_at(0)
    with pytest.raises(LeaseLost, match="evicted"):
        lease.extend(100)


def test_the_second_renewer_learns_of_an_extension_at_once(runtime: Runtime) -> None:
    told: list[float] = []
    helper = runtime.session.renewer.helper_process = Mock()
    helper.add.side_effect = helper.update.side_effect = lambda claim_state: told.append(
        claim_state.validity.hold_until
    )
    lease, runtime.down = acquired(runtime), True
    for seconds in (100, 200):
        until = runtime.time + seconds
        with pytest.raises(Unavailable):
            lease.extend(seconds)
        assert told[-1] == until
    assert helper.add.call_count == 1
