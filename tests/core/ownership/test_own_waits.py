"""No thread or task waits for a lock that it holds itself: the second acquire works, or raises a helpful error."""

from collections.abc import Callable
from typing import Any

import pytest

import holdfast
from holdfast import AcquireTimeout, Misuse
from tests.support.apis import Api, go, held


@pytest.fixture(params=["sync", "aio"])
def api(request: pytest.FixtureRequest) -> Api:
    return Api(request.param)


def read(hf: Any, **options: Any) -> Any:
    return hf.rwlock("x", **options).read()


def write(hf: Any, **options: Any) -> Any:
    return hf.rwlock("x", **options).write()


def lock(hf: Any, **options: Any) -> Any:
    return hf.lock("x", **options)


def sticky(hf: Any, **options: Any) -> Any:
    return hf.lock("x", sticky=True, **options)


@pytest.mark.parametrize(
    ("outer", "inner", "way_out"),
    [
        (lock, lock, "reentrant=True"),
        (sticky, sticky, "reentrant=True"),
        (write, write, "reentrant=True"),
        (write, read, "skip the read lock"),
        (read, write, "read your data again"),
    ],
)
def test_an_acquire_that_would_wait_for_its_own_thread_or_task_says_so_at_once(
    api: Api, outer: Callable[..., Any], inner: Callable[..., Any], way_out: str
) -> None:
    async def scenario(hf: Any) -> None:
        began = hf.clock.now()
        async with held(outer(hf)) as lease:
            with pytest.raises(Misuse, match=f"would wait for itself.*{way_out}"):
                await go(inner(hf).acquire())
            with pytest.raises(Misuse, match=way_out):
                async with held(inner(hf, timeout_s=5)):
                    pass
            for error in (Misuse, AcquireTimeout):
                with pytest.raises(error, match=way_out):
                    await go(inner(hf).acquire(timeout_s=5))
            with pytest.raises(AcquireTimeout):
                await go(inner(hf).acquire(timeout_s=0))
            assert await go(inner(hf).try_acquire()) is None
            assert lease.is_held
        assert hf.clock.now() == began
        async with held(inner(hf)):
            pass

    api.run(scenario)


def test_a_reader_may_read_again_unless_a_writer_waits_for_it(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        async with held(read(hf)) as first, held(read(hf)) as second:
            assert first.is_held
            assert second.is_held
            writer = hf.session.new_claim_state(write(hf)._spec.turnstile, write(hf)._spec.weight, 15.0)
            request = hf.engine.enter(writer.turnstile, writer.claim, False)
            hf.engine.blocking_link().call(request, 1.0)
            with pytest.raises(Misuse, match="a writer is waiting"):
                await go(read(hf).acquire())
            async with held(read(hf, reentrant=True)) as third:
                assert third.is_held

    api.run(scenario)


def test_a_semaphore_gives_its_permits_to_one_thread_or_task_until_none_is_left(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        permits = hf.semaphore("x", 2)
        async with held(permits), held(permits):
            with pytest.raises(Misuse, match="would wait for itself"):
                await go(permits.acquire())

    api.run(scenario)


def test_a_lease_that_ends_by_itself_can_be_waited_for(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        began = hf.clock.now()
        tick = hf.lock("x", ttl_s=60, renew=False)
        await go(tick.acquire())
        await go(tick.acquire(timeout_s=100))
        assert 59 < hf.clock.now() - began < 62

    api.run(scenario)


def test_two_libraries_locks_are_not_acquired_twice_either(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        both = (holdfast.Both if api.name == "sync" else holdfast.aio.Both)(hf.lock("old"), hf.lock("x"))
        async with held(both):
            with pytest.raises(Misuse, match="would wait for itself"):
                await go(both.acquire())

    api.run(scenario)
