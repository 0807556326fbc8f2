"""An async store's `aclose` leaves no connection open, whatever is in flight."""

import asyncio
import contextlib
import threading

import pytest

from holdfast import HoldfastError, Misuse, aio
from holdfast.lab.servers.redis import RedisServer
from holdfast.store.transport import async_links
from tests.support.shortages import ONE_NODE

pytestmark = pytest.mark.live


async def connections_left(server: RedisServer) -> int:
    """Return how many connections the server has besides the one that asks, once it had time to notice their end."""
    for _ in range(500):
        if not (left := server.command("CLIENT", "LIST").count(b" fd=") - 1):
            break
        await asyncio.sleep(0.01)
    return left


async def count_for_ever(store: aio.ShardedStore, key: str, has_counted: threading.Event) -> None:
    while True:
        await store.incr(key)
        has_counted.set()


@pytest.mark.parametrize("finish_s", [0, 60], ids=["cut short", "finished"])
def test_calls_in_flight_leave_no_connection(
    redis_server: RedisServer, monkeypatch: pytest.MonkeyPatch, finish_s: float
) -> None:
    monkeypatch.setattr(async_links, "FINISH_S", finish_s, raising=False)

    async def main() -> None:
        store = aio.ShardedStore([redis_server.url], **ONE_NODE, within_s=2)
        has_counted = threading.Event()
        tasks = [asyncio.create_task(count_for_ever(store, f"key{number}", has_counted)) for number in range(20)]
        await asyncio.to_thread(has_counted.wait, 30)
        await store.aclose()
        errors = await asyncio.gather(*tasks, return_exceptions=True)
        assert all(isinstance(error, Misuse if finish_s else HoldfastError) for error in errors), errors
        assert await connections_left(redis_server) == 0

    asyncio.run(main())


def test_a_close_from_another_event_loop_leaves_no_connection(redis_server: RedisServer) -> None:
    store = aio.ShardedStore([redis_server.url], **ONE_NODE, within_s=30)
    has_counted = threading.Event()

    def close_elsewhere() -> None:
        has_counted.wait(30)
        asyncio.run(store.aclose())

    async def main() -> None:
        counting = asyncio.create_task(count_for_ever(store, "key", has_counted))
        await asyncio.to_thread(close_elsewhere)
        with contextlib.suppress(HoldfastError):
            await counting
        assert await connections_left(redis_server) == 0

    asyncio.run(main())
