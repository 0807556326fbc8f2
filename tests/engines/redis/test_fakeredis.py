"""fakeredis is refused with advice, and the address that it was given is never contacted."""

import asyncio
import contextlib
import importlib.util
import socket
import threading
from collections.abc import Iterator
from typing import Any

import fakeredis
import fakeredis.aioredis
import pytest
import redis
import redis.asyncio
from django_redis.pool import ConnectionFactory

import holdfast
from holdfast import Misuse, Unsupported, aio
from tests.support.wrappers import Delegate

ADVICE = r"fakeredis.*memory://.*holdfast\.testing"


@pytest.fixture
def url() -> Iterator[str]:
    """The address of a socket that nobody may connect to."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield f"redis://127.0.0.1:{server.getsockname()[1]}"
        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.accept()


def check_refusal(target: Any) -> None:
    # A module may connect when it is imported, under tests that take no lock. So only the first use is refused.
    with holdfast.connect(target) as hf:
        for _ in range(2):
            with pytest.raises(Unsupported, match=ADVICE):
                hf.lock("report").acquire()


def test_a_blocking_client_is_refused(url: str) -> None:
    port = int(url.rpartition(":")[2])
    check_refusal(fakeredis.FakeRedis(host="127.0.0.1", port=port))
    check_refusal(Delegate(fakeredis.FakeStrictRedis.from_url(url)))
    with pytest.raises(Unsupported, match=ADVICE):
        holdfast.DistributedLock("report", fakeredis.FakeRedis.from_url(url)).acquire()


def test_an_asyncio_client_is_refused(url: str) -> None:
    async def main(client: Any) -> None:
        async with aio.connect(client) as hf:
            with pytest.raises(Unsupported, match=ADVICE):
                await hf.lock("report").acquire()

    asyncio.run(main(fakeredis.FakeAsyncRedis.from_url(url)))
    asyncio.run(main(redis.asyncio.Redis.from_url(url, connection_class=fakeredis.aioredis.FakeConnection)))


class OurConnection(fakeredis.FakeRedisConnection):
    pass


@pytest.mark.parametrize("kind", [fakeredis.FakeRedisConnection, fakeredis.FakeConnection, OurConnection])
def test_the_connection_class_of_a_django_cache_is_refused(url: str, kind: Any) -> None:
    factory = ConnectionFactory({"CONNECTION_POOL_KWARGS": {"connection_class": kind}})
    pool = factory.get_connection_pool(factory.make_connection_params(url))
    check_refusal(redis.Redis(connection_pool=pool))


def test_a_url_is_refused_if_the_pools_of_redis_py_are_patched(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    pool = fakeredis.FakeRedis.from_url(url).connection_pool
    monkeypatch.setattr(redis.ConnectionPool, "from_url", lambda _: pool)
    check_refusal(url)


def test_a_fake_server_keeps_locks_only_if_it_has_lua() -> None:
    with fakeredis.TcpFakeServer(("127.0.0.1", 0)) as server:
        serving = threading.Thread(target=server.serve_forever, args=(0.01,))
        serving.start()
        has_lua = importlib.util.find_spec("lupa") is not None
        outcome = contextlib.nullcontext() if has_lua else pytest.raises(Misuse, match=r"memory://.*holdfast\.testing")
        try:
            with holdfast.connect(f"redis://127.0.0.1:{server.server_address[1]}") as hf, outcome:
                hf.lock("report").acquire(timeout_s=60).release()
        finally:
            server.shutdown()
            serving.join()
