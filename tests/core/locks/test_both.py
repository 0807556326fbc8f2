"""`Both`: the old and the new lock are acquired in order within one timeout, both or neither."""

# ruff: noqa: PT012 (a block that locks guard is more than one statement)

import threading
from typing import Any

import pytest

import holdfast
from holdfast import AcquireTimeout, LeaseLost, Misuse
from tests.support.apis import Api, go, held


def both_of(api: Api, old: Any, new: Any) -> Any:
    return api.module.Both(old, new)


def test_the_old_lock_is_taken_first_and_both_are_free_afterwards(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        both = both_of(api, hf.lock("old"), hf.lock("new"))
        async with held(both) as lease:
            assert lease.name == both.name == "new"
            old, new = hf.engine.queues["lock:old"], hf.engine.queues["lock:new"]
            assert len(old.claims) == len(new.claims) == 1
        assert not hf.engine.queues
        blocker = await go(hf.other().lock("old").acquire())
        assert await go(both.try_acquire()) is None
        assert "lock:new" not in hf.engine.queues, "who waits for the old one keeps nobody from the new one"
        await go(blocker.release())
        assert (await go(both.acquire())).is_held
        await go(both.release())
        assert not hf.engine.queues

    api.run(scenario)


def test_one_deadline_counts_for_both_and_nothing_is_left(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        other = hf.other()
        await go(other.lock("old", ttl_s=3, renew=False).acquire())
        await go(other.lock("new").acquire())
        started = hf.clock.now()
        with pytest.raises(AcquireTimeout):
            await go(both_of(api, hf.lock("old"), hf.lock("new")).acquire(timeout_s=5))
        assert 4.9 < hf.clock.now() - started < 5.5
        await go(other.lock("new").release())
        assert not hf.engine.queues

    api.run(scenario)


def test_an_old_lock_that_ended_while_the_new_one_was_waited_for_is_taken_again(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        await go(hf.other().lock("new", ttl_s=10, renew=False).acquire())
        old = hf.lock("old", ttl_s=3, renew=False)
        async with held(both_of(api, old, hf.lock("new", timeout_s=60))):
            assert await go(hf.other().lock("old").try_acquire()) is None

    api.run(scenario)


def test_if_one_lock_was_lost_the_other_is_released_and_the_loss_is_raised(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        both = both_of(api, hf.lock("old"), hf.lock("new", cancel_on_lost=False))
        for lost in ("lock:old", "lock:new"):
            await go(both.acquire())
            hf.engine.queues.pop(lost)
            with pytest.raises(LeaseLost, match=lost):
                await go(both.release())
            assert not hf.engine.queues
        with pytest.raises(ZeroDivisionError) as caught:
            async with held(both):
                hf.engine.queues.clear()
                raise ZeroDivisionError
        assert len(caught.value.__notes__) == 2

    api.run(scenario)


def test_a_body_on_asyncio_is_cancelled_when_the_new_lock_is_lost(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        with pytest.raises(LeaseLost, match="lock:new"):
            async with held(both_of(api, hf.lock("old"), hf.lock("new"))) as lease:
                lease.lose()
                await go(hf.clock.advance(1))
                assert api.name == "sync", "it was not cancelled"
        assert not hf.engine.queues

    api.run(scenario)


def test_bad_pairs_of_locks_are_refused(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        other_api = Api("aio" if api.name == "sync" else "sync")
        both = both_of(api, hf.lock("old"), hf.lock("new"))
        async with held(both):
            with pytest.raises(Misuse, match="wait for itself"):
                async with held(both):
                    pass
        with pytest.raises(Misuse, match="does not hold both"):
            await go(both.release())
        with pytest.raises(Misuse, match="reentrant"):
            both_of(api, hf.lock("old"), hf.lock("new", reentrant=True))
        with pytest.raises(Misuse, match="old and new are the same lock"):
            both_of(api, hf.lock("new"), hf.lock("new"))
        with pytest.raises(Misuse, match=r"second argument of Both\(\) must be a holdfast lock"):
            both_of(api, hf.lock("old"), other_api.client().lock("new"))
        for wrong, said in ((other_api.client().lock("old"), "use it with"), ("old", "acquire"), (None, "acquire")):
            with pytest.raises(Misuse, match=said):
                await go(both_of(api, wrong, hf.lock("new")).acquire())
        assert not hf.engine.queues

    api.run(scenario)


def test_any_lock_with_the_methods_of_a_threading_lock_can_be_the_old_one() -> None:
    old = threading.Lock()
    with holdfast.testing.client() as hf:
        both = holdfast.Both(old, hf.lock("new"))
        with both:
            assert old.locked()
        assert not old.locked()
        with old:
            assert both.try_acquire() is None
            with pytest.raises(AcquireTimeout, match="waiting for 'old', the first of the two locks"):
                both.acquire(timeout_s=0.01)
        with both:
            pass
