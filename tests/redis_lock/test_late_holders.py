"""Callers that share one lock object. A late holder leaves its successor alone, and hand-overs work as with redis-py.

Deleting the key stands for its expiry.
"""

import asyncio
import contextvars
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis.asyncio
from redis.exceptions import LockNotOwnedError

from holdfast.compat import AsyncRedisLock, RedisLock

HOUR_S = 3600


@pytest.fixture(params=[True, False], ids=["thread-local", "shared"])
def run(request, server):
    """Run a scenario with an `AsyncRedisLock`."""

    async def with_lock(scenario):
        async with redis.asyncio.Redis.from_url(server.url) as client:
            await scenario(AsyncRedisLock(client, "x", timeout=HOUR_S, thread_local=request.param))

    return lambda scenario: asyncio.run(with_lock(scenario))


async def in_unrelated_task(method):
    async def call():
        return await method()

    return await asyncio.create_task(call(), context=contextvars.Context())


async def be_overtaken(lock):
    await lock.redis.delete("x")
    assert await in_unrelated_task(lock.acquire)


def test_the_end_of_a_late_block_frees_nobody(run):
    async def scenario(lock):
        with pytest.raises(LockNotOwnedError):
            async with lock:
                await be_overtaken(lock)
        assert await in_unrelated_task(lock.owned)
        await in_unrelated_task(lock.release)
        assert not await lock.locked()

    run(scenario)


def test_a_shielded_late_release_frees_nobody(run):
    async def scenario(lock):
        await lock.acquire()
        await be_overtaken(lock)
        with pytest.raises(LockNotOwnedError):
            await asyncio.shield(lock.release())
        assert await lock.locked()

    run(scenario)


def test_a_late_release_raises_the_same_after_the_successor_has_released(run):
    async def scenario(lock):
        await lock.acquire()
        await be_overtaken(lock)
        await in_unrelated_task(lock.release)
        with pytest.raises(LockNotOwnedError):
            await lock.release()

    run(scenario)


def test_a_late_holder_neither_owns_nor_extends_its_successors_lock(run):
    async def scenario(lock):
        await lock.acquire()
        await be_overtaken(lock)
        assert not await lock.owned()
        with pytest.raises(LockNotOwnedError):
            await lock.extend(1, replace_ttl=True)
        with pytest.raises(LockNotOwnedError):
            await lock.reacquire()
        assert await lock.redis.ttl("x") > 1
        assert await in_unrelated_task(lock.reacquire)

    run(scenario)


def test_a_holder_that_has_acquired_again_is_not_late(run):
    async def scenario(lock):
        await lock.acquire()
        await lock.redis.delete("x")
        async with lock:
            assert await lock.owned()
        assert not await lock.locked()

    run(scenario)


def test_tasks_release_for_each_other_in_turn(run):
    async def scenario(lock):
        for _ in range(2):
            await lock.acquire()
            await in_unrelated_task(lock.release)
            assert await in_unrelated_task(lock.acquire)
            await lock.release()
        assert not await lock.locked()

    run(scenario)


def test_a_late_holder_releases_a_token_that_it_was_given(run):
    async def scenario(lock):
        await lock.acquire()
        await be_overtaken(lock)
        await lock.redis.set("x", b"of another process")
        lock.local.token = b"of another process"
        await lock.release()
        assert not await lock.locked()

    run(scenario)


def test_threads_release_for_each_other_but_not_late(server):
    lock = RedisLock(server.client, "x", timeout=HOUR_S, thread_local=False)
    with ThreadPoolExecutor(1) as other:
        lock.acquire()
        other.submit(lock.release).result()
        other.submit(lock.acquire).result()
        lock.release()

        assert lock.acquire(blocking=False)
        server.client.delete("x")
        other.submit(lock.acquire).result()
        assert not lock.owned()
        with pytest.raises(LockNotOwnedError):
            lock.release()
        other.submit(lock.release).result()
    assert not lock.locked()
