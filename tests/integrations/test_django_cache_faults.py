"""Django's ``delete`` and ``get_or_set`` on real servers: in races, and while one of a key's servers fails."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any
from unittest.mock import Mock

import pytest

from holdfast import OutcomeUnknown, Unavailable
from holdfast.integrations.django.cache import ShardedCache
from holdfast.lab.servers.redis import RedisServer
from holdfast.store.protocol import cache_updates
from holdfast.store.protocol.register import RegisterProtocol
from tests.support.django_live import clients

pytestmark = pytest.mark.live


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with clients({"URL": "memory://"}), ExitStack() as stack:
        yield stack


@pytest.fixture
def start(stack: ExitStack, tmp_path_factory: pytest.TempPathFactory) -> Callable[[int], list[RedisServer]]:
    return lambda count: [stack.enter_context(RedisServer(tmp_path_factory.mktemp("redis"))) for _ in range(count)]


@pytest.fixture
def open_cache(stack: ExitStack) -> Callable[..., Any]:
    def open_cache(servers: list[RedisServer], **options: Any) -> Any:
        cache = ShardedCache([server.url for server in servers], {"OPTIONS": {"within_s": 10, **options}})
        stack.enter_context(cache.store)
        return cache

    return open_cache


def primary_of(cache: Any, key: str, servers: list[RedisServer]) -> RedisServer:
    map = cache.store.map()
    name = map.sets(map.partition(cache.make_key(key)))[0][0]
    return next(server for server in servers if name.endswith(f":{server.port}"))


@pytest.mark.slow
@pytest.mark.parametrize(("count", "options"), [(1, {}), (3, {}), (3, {"replicas": 3})], ids=["one", "quick", "strict"])
def test_only_one_of_two_concurrent_deletes_returns_true(start, open_cache, count, options):
    servers = start(count)
    # With different settings they share no store, like two processes.
    caches = [open_cache(servers, within_s=within_s, **options) for within_s in (10, 11)]
    together = threading.Barrier(2, timeout=60)

    def use(cache: Any, key: str) -> bool:
        together.wait()
        return cache.delete(key)

    with ThreadPoolExecutor(2) as pool:
        for key in map(str, range(50)):
            caches[0].set(key, "valid")
            assert sorted(pool.map(use, caches, [key] * 2)) == [False, True]


@pytest.mark.parametrize("killed", [0, 1])
def test_one_server_of_two_serves_deletes_and_fills(start, open_cache, killed):
    servers = start(2)
    cache = open_cache(servers)
    cache.get("start")
    servers[killed].kill()
    for key in map(str, range(8)):
        assert cache.get_or_set(key, lambda: "made") == cache.get(key) == "made"
        assert [cache.delete(key), cache.delete(key), cache.get(key)] == [True, False, None]


def test_full_servers_take_deletes(start, open_cache):
    servers = start(2)
    cache = open_cache(servers)
    cache.set("k", 1)
    for server in servers:
        server.command("CONFIG", "SET", "maxmemory", "1")
    assert [cache.delete("k"), cache.get("k"), cache.delete("missing")] == [True, None, False]


@pytest.mark.slow
@pytest.mark.parametrize("call", ["delete", "get_or_set"])
def test_a_call_is_served_if_the_primary_hangs_between_its_read_and_its_write(
    start, open_cache, stack, monkeypatch, call
):
    servers = start(2)
    cache = open_cache(servers, within_s=3)
    cache.set("old", 1)
    primary = primary_of(cache, "old" if call == "delete" else "new", servers)
    write_to = cache_updates._write_to

    def hang_and_write(*arguments: Any) -> Any:
        primary.pause()
        return write_to(*arguments)

    monkeypatch.setattr(cache_updates, "_write_to", hang_and_write)
    stack.callback(primary.resume)
    if call == "delete":
        assert cache.delete("old") is False, "another caller may have removed the value"
        assert cache.get("old") is None
    else:
        assert cache.get_or_set("new", lambda: 2) == cache.get("new") == 2


def test_a_delete_that_loses_every_race_still_deletes(start, open_cache, monkeypatch):
    cache = open_cache(start(1))
    cache.set("hot", 1)
    monkeypatch.setattr(RegisterProtocol, "remove", Mock(side_effect=Unavailable("other clients changed the key")))
    with pytest.raises(OutcomeUnknown, match="the key is deleted"):
        cache.delete("hot")
    assert cache.get("hot") is None
