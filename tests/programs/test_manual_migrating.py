"""What the manuals say of holding another library's lock beside holdfast's."""

import asyncio
import threading

import pytest

import holdfast


def test_both_locks_are_held_and_released(client, other):
    old = threading.Lock()
    both = holdfast.Both(old, client.lock("report"))
    with both as lease:
        assert lease.token
        assert old.locked()
        assert other.lock("report").try_acquire() is None
    assert both.try_acquire() is not None
    both.release()
    assert not old.locked()
    assert other.lock("report").try_acquire() is not None


def test_the_old_lock_is_given_back_if_the_new_one_is_busy(client, other):
    old = threading.Lock()
    with other.lock("report"), pytest.raises(holdfast.AcquireTimeout):
        holdfast.Both(old, client.lock("report")).acquire(timeout_s=0.05)
    assert not old.locked()


def test_the_loss_of_a_redis_py_lock_is_told(client, redis_url):
    import redis

    with redis.Redis.from_url(redis_url) as server:
        both = holdfast.Both(lambda: server.lock("report", timeout=60), client.lock("report"))
        with pytest.raises(holdfast.LeaseLost), both:
            server.delete("report")
        with both:
            assert server.exists("report")


def test_a_lock_is_renamed_on_asyncio(url, other):
    from holdfast import aio

    async def main():
        async with aio.connect(url) as hf, aio.Both(hf.lock("old"), hf.lock("new")):
            return [other.lock(name).try_acquire() for name in ("old", "new")]

    assert asyncio.run(main()) == [None, None]
