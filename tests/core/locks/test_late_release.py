"""Threads that share a `DistributedLock` may overtake each other in `release`."""

from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

import holdfast

pytestmark = pytest.mark.live


def test_an_overtaken_release_leaves_the_next_holder_able_to_release(
    redis_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with redis.Redis.from_url(redis_url) as client, ThreadPoolExecutor(1) as next_holder:
        shared = holdfast.DistributedLock("prize", client)
        assert shared.acquire()

        class Overtaken:
            """Lets another thread release and acquire the lock after `release` has read its claim."""

            def get(self) -> object:
                monkeypatch.undo()
                assert next_holder.submit(shared.release).result()
                assert next_holder.submit(shared.acquire).result()
                return shared._callers.get()

        monkeypatch.setattr(shared, "_callers", Overtaken())
        assert not shared.release()
        assert next_holder.submit(shared.release).result()
