"""A fill does not store its value if the key was deleted after the fill began."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import pytest
import redis

from holdfast import ShardedStore
from holdfast.lab.servers import eventually
from holdfast.lab.servers.quorum import QuorumServers
from tests.support.store_live import open_store

pytestmark = pytest.mark.live

_names = count()

KINDS = {
    "strict": {},
    "cache": {"preset": "cache"},
    "local": {"preset": "cache", "local": 10},
    "one replica": {"replicas": 1, "write": 1, "read": 1},
}


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    with QuorumServers(tmp_path_factory.mktemp("nodes"), count=3) as servers:
        yield servers.servers


@pytest.fixture(params=KINDS)
def stores(request, api_name, servers):
    """Two clients of one store, which share only its servers."""
    options = {"name": f"fills-{next(_names)}", "within_s": 30.0, **KINDS[request.param]}
    opened = [open_store(api_name, [server.url for server in servers], **options) for _ in range(2)]
    yield opened
    for store in opened:
        store.close()


def as_fill(api_name, function):
    return function if api_name == "sync" else lambda: asyncio.to_thread(function)


def expire(store, key):
    store.set(key, b"brief", ttl_s=0.001)
    eventually(lambda: store.entry(key) is None)


PASTS = {"new": lambda store, key: None, "deleted": lambda store, key: store.delete(key), "expired": expire}


@pytest.mark.parametrize("past", PASTS)
def test_only_a_deletion_during_the_fill_keeps_its_value_out(api_name, stores, past):
    store, other = stores
    deletions = {"one": other.delete, "many": lambda key: other.delete_many([key, "unrelated"])}
    for key, delete in deletions.items():

        def outdated(key=key, delete=delete):
            delete(key)
            return b"old"

        PASTS[past](store, key)
        assert store.get_or_fill(key, as_fill(api_name, outdated)) == b"old"
        assert store.get(key) is None
        assert store.get_or_fill(key, as_fill(api_name, lambda: b"new")) == b"new"
        eventually(lambda key=key: other.get(key) == b"new")


def test_a_value_that_came_and_expired_does_not_hide_the_deletion(api_name, stores):
    store, other = stores

    def outdated():
        other.delete("k")
        expire(other, "k")
        eventually(lambda: store.entry("k") is None)
        return b"old"

    assert store.get_or_fill("k", as_fill(api_name, outdated)) == b"old"
    assert store.get("k") is None


@pytest.mark.parametrize("evicting", [0, 1])
def test_an_old_deletion_that_only_one_server_has_does_not_keep_a_value_out(servers, evicting):
    urls = [server.url for server in servers[:2]]
    with ShardedStore.cache(urls, name=f"fills-{next(_names)}", within_s=30, try_s=10, keep=False) as cache:
        key = f"evicted-{evicting}"
        cache.delete(key)
        for url in urls:
            with redis.Redis.from_url(url) as server:
                eventually(lambda server=server: server.keys(f"*{key}"))
                if url == urls[evicting]:
                    server.delete(*server.keys(f"*{key}"))
        cache.get_or_fill(key, lambda: b"new")
        eventually(lambda: cache.get(key) == b"new")


def test_the_waiters_of_a_key_that_is_always_deleted_share_one_fresh_fill(tmp_path):
    fills = count(1)
    has_begun = threading.Event()
    may_end = threading.Event()

    def fill():
        number = next(fills)
        has_begun.set()
        assert may_end.wait(60)
        cache.delete("k")
        return b"%d" % number

    with ShardedStore.cache([f"sqlite:///{tmp_path}/a.db"], within_s=30) as cache, ThreadPoolExecutor(6) as threads:
        flights = cache._open().flights._locks
        calls = [threads.submit(cache.get_or_fill, "k", fill, wait_s=600)]
        assert has_begun.wait(60)
        calls += [threads.submit(cache.get_or_fill, "k", fill, wait_s=600) for _ in range(5)]
        eventually(lambda: flights[b"k"].users == 6)
        may_end.set()
        # The later callers may have changed the source, so the first fill is too old for them.
        assert [call.result() for call in calls] == [b"1", *[b"2"] * 5]
