"""A lease waits for its receiver with one TTL, and is attached with another."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest

import holdfast
from holdfast import HoldfastError, LeaseLost, Misuse
from holdfast._runtime.threads import drive
from holdfast.core.locks import detaching
from holdfast.core.locks import lease as leases
from holdfast.core.locks.options import LockSpec
from holdfast.lab.servers import eventually
from holdfast.model import Turnstile
from holdfast.sync import Lease
from tests.support.apis import Api, go
from tests.support.scripted import LOCK, Runtime, reply_lost

HOUR_S = 3600.0


@pytest.mark.parametrize(
    ("own_s", "waits", "attaches"), [(HOUR_S, {}, {"ttl_s": 10}), (10, {"ttl_s": HOUR_S}, {})], ids=["attach", "detach"]
)
def test_a_lease_waits_long_and_is_short_once_attached(
    api: Api, own_s: float, waits: dict[str, Any], attaches: dict[str, Any]
) -> None:
    async def scenario(hf: Any) -> None:
        rival = hf.other().lock("x")
        text = await go((await go(hf.lock("x", ttl_s=own_s).acquire())).detach(**waits))
        await go(hf.clock.advance(HOUR_S - 10))
        assert await go(rival.try_acquire()) is None
        lease = await go(hf.other().attach(text, **attaches))
        assert lease.remaining_s <= 10
        await go(hf.clock.advance(60))
        assert lease.is_held
        await go(lease.detach())
        await go(hf.clock.advance(11))
        assert await go(rival.try_acquire()) is not None

    api.run(scenario)


def test_an_old_text_is_refused_throughout_a_later_and_longer_wait(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        first = await go((await go(hf.lock("x", ttl_s=10).acquire())).detach())
        second = await go((await go(hf.other().attach(first))).detach(ttl_s=HOUR_S))
        await go(hf.clock.advance(HOUR_S - 10))
        with pytest.raises(LeaseLost, match="attached before"):
            await go(hf.other().attach(first))
        await go((await go(hf.other().attach(second))).release())

    api.run(scenario)


def test_a_long_wait_counts_towards_max_hold(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        lease = await go(hf.lock("x", ttl_s=10, max_hold_s=200).acquire())
        await go(hf.clock.advance(50))
        text = await go(lease.detach(ttl_s=HOUR_S))
        await go(hf.clock.advance(100))
        lease = await go(hf.other().attach(text))
        await go(hf.clock.advance(49))
        assert lease.is_held
        await go(hf.clock.advance(2))
        assert not lease.is_held

    api.run(scenario)


def test_a_ttl_that_a_delayed_renewal_would_make_unsafe_is_refused_and_the_lease_stays(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        lease = await go(hf.lock("x", ttl_s=10).acquire())
        for bad, message in ((9, "cannot be shorter"), (0, "ttl_s must be"), ("1", "ttl_s must be")):
            with pytest.raises(Misuse, match=message):
                await go(lease.detach(ttl_s=bad))
        text = await go(lease.detach(ttl_s=HOUR_S))
        for bad, message in ((11, "acquire the lock with ttl_s=11"), (0, "ttl_s must be"), ("1", "ttl_s must be")):
            with pytest.raises(Misuse, match=message):
                await go(hf.attach(text, ttl_s=bad))
        await go((await go(hf.attach(text, ttl_s=10))).release())

    api.run(scenario)


def test_a_lease_that_was_evicted_is_not_detached_for_a_long_wait(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        lease = await go(hf.lock("x").acquire())
        await go(hf.other().evict("x"))
        with pytest.raises(LeaseLost):
            await go(lease.detach(ttl_s=HOUR_S))

    api.run(scenario)


@pytest.fixture
def runtime() -> Iterator[Runtime]:
    made = Runtime()
    yield made
    made.close()


def test_an_attach_that_fails_has_not_sent_its_shorter_ttl(runtime: Runtime) -> None:
    session = runtime.session
    claim_state = leases.new_claim_state(session, LockSpec(LOCK, ttl_s=HOUR_S))
    lease = Lease(session, claim_state)
    assert drive(leases.try_acquire(session, claim_state))
    text = lease.detach()
    runtime.answers["renew"] = [reply_lost] * 1000
    with pytest.raises(HoldfastError):
        drive(detaching.attach(session, detaching.parse(session, text, 10)))
    assert runtime.look().claims[0].remaining_s > HOUR_S / 2


@pytest.mark.live
@pytest.mark.parametrize("engine", ["sqlite", "redis", "etcd", "postgres"])
@pytest.mark.quick_on("etcd")
def test_the_engine_keeps_a_lease_for_the_wait_and_then_for_the_attached_ttl(
    request: pytest.FixtureRequest, engine: str, connect: Callable[..., Any]
) -> None:
    url = request.getfixturevalue(f"{engine}_url")
    web, worker = connect(url), connect(url)
    text = web.lock("x", ttl_s=600, max_hold_s=900).acquire().detach(ttl_s=HOUR_S)
    with holdfast.connect(url) as observer:

        def remaining_s() -> float:
            look = observer.session.engine.look(Turnstile("lock", "x", 1))
            return drive(observer.session.call(look)).claims[0].remaining_s

        # etcd shows no more than the TTL with which the claim entered.
        assert remaining_s() == 600 if engine == "etcd" else remaining_s() > 600
        lease = worker.attach(text, ttl_s=60)
        eventually(lambda: remaining_s() <= 1.25 * 60)  # etcd's leases are a quarter longer
        lease.release()
        assert observer.lock("x").holders() == []
