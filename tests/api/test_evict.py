"""`Client.evict` takes locks away as ``holdfast evict`` does."""

import itertools
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import holdfast
from holdfast import LeaseLost, Misuse
from holdfast._runtime.threads import drive
from holdfast.core import eviction
from holdfast.lab.servers import eventually
from holdfast.model import Claim, Turnstile
from tests.support.apis import Api, go

type Connect = Callable[..., Any]


def enter(hf: holdfast.Client, kind: str, owner: str) -> None:
    """Queue a claim that nobody renews or repeats."""
    claim = Claim(owner, 1, 3600.0, owner=owner)
    drive(hf.session.call(hf.session.engine.enter(Turnstile(kind, "x", 1), claim, False)))


def test_the_holder_is_returned_and_learns_of_its_loss(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        assert await go(hf.evict("x")) == []
        lease = await go(hf.other().lock("x", payload=b"job").acquire())
        (evicted,) = await go(hf.evict("x"))
        assert (evicted.token, evicted.payload) == (lease.token, b"job")
        assert (await go(hf.lock("x").try_acquire())).token > lease.token
        with pytest.raises(LeaseLost):
            await go(lease.release())

    api.run(scenario)


def test_kind_and_token_choose_who_goes(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        pool = hf.other().semaphore("x", 2)
        first, second = await go(pool.acquire()), await go(pool.acquire())
        assert await go(hf.evict("x")) == []
        assert [gone.token for gone in await go(hf.evict("x", kind="semaphore", token=first.token))] == [first.token]
        assert await go(hf.evict("x", kind="semaphore", token=first.token)) == []
        assert [holder.token for holder in await go(pool.holders())] == [second.token]

    api.run(scenario)


@pytest.mark.parametrize("bad", [{"name": ""}, {"kind": None}, {"token": "1"}, {"token": True}, {"timeout_s": -1}])
def test_a_bad_argument_evicts_nobody(api: Api, bad: dict[str, Any]) -> None:
    async def scenario(hf: Any) -> None:
        lease = await go(hf.lock("x").acquire())
        with pytest.raises(Misuse, match=next(iter(bad))):
            await go(hf.evict(**{"name": "x"} | bad))
        await go(lease.release())

    api.run(scenario)


@pytest.mark.parametrize(
    ("waiting", "expected"), [(False, ["sharer"]), (True, ["waiter", "holder", "sharer"])], ids=["holders", "all"]
)
def test_sharers_go_before_the_holder_that_waits_for_them(
    sqlite_url: str, connect: Connect, waiting: bool, expected: list[str]
) -> None:
    with holdfast.connect(sqlite_url) as hf:
        for kind, owner in (("shared", "sharer"), ("lock", "holder"), ("lock", "waiter")):
            enter(hf, kind, owner)
        assert [gone.owner for gone in connect(sqlite_url).evict("x", waiting=waiting)] == expected
        assert len(hf.lock("x").holders()) == (0 if waiting else 1)


def test_a_supervised_holder_is_asked_to_leave_first(sqlite_url: str, connect: Connect) -> None:
    with holdfast.connect(sqlite_url) as hf, ThreadPoolExecutor(1) as threads:
        hf.session.numbers = itertools.count(eviction.SUPERVISED_FROM)
        with hf.lock("x") as lease:  # its end would raise after an eviction by force
            evicted = threads.submit(connect(sqlite_url).evict, "x", timeout_s=None)
            eventually(lambda: drive(eviction.asked_to_leave(hf.session)))
        assert [gone.token for gone in evicted.result()] == [lease.token]


@pytest.mark.live
@pytest.mark.parametrize("is_ours", [True, False], ids=["RedisLock", "redis-py"])
def test_a_redis_lock_is_evicted_but_no_key_that_holdfast_has_never_seen(
    redis_url: str, connect: Connect, is_ours: bool
) -> None:
    import redis

    from holdfast.compat import RedisLock

    with redis.Redis.from_url(redis_url.partition("?")[0]) as client:
        lock = client.lock("evicted from code", timeout=3600, lock_class=RedisLock if is_ours else None)
        assert lock.acquire(blocking=False)
        assert len(connect(redis_url).evict("evicted from code", kind="redis-py")) == (1 if is_ours else 0)
        assert lock.locked() != is_ours
