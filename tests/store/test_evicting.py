"""The maintenance of a cache on Redis servers that evict keys."""

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
import redis

import holdfast
from holdfast.lab.servers.redis import RedisServer
from holdfast.store.data.marker import BEHIND, EMPTY, SERVING, unpack
from holdfast.store.data.record import stored_key
from holdfast.store.node.packing import key_prefix
from tests.support.store_access import place

pytestmark = pytest.mark.live

KEYS = [f"key:{number}" for number in range(20)]
IDLE_S = 5000


class FullCache:
    """A cache on two servers that are nearly full, and forbid CONFIG. The test decides what they evict."""

    def __init__(self, stack: ExitStack, folder: Path, policy: str) -> None:
        self.policy = policy
        options = "--maxmemory", "40mb", "--maxmemory-policy", policy, "--rename-command", "CONFIG", "HIDDEN"
        urls = []
        for name in "ab":
            (folder / name).mkdir()
            urls.append(stack.enter_context(RedisServer(folder / name, *options)).url)
        self.nodes: list[Any] = [stack.enter_context(redis.Redis.from_url(url)) for url in urls]
        for node in self.nodes:
            node.setrange("ballast", 31 << 20, "x")
        with holdfast.ShardedStore(urls, replicas=2, write=1, read=1, within_s=30) as store:
            store.set_many(dict.fromkeys(KEYS, b"value"), ttl_s=86400)
            self.map = store.map()
        self.urls = urls
        self.admin = holdfast.StoreAdmin(None, self.map.name, map=self.map)
        self.marker = key_prefix(self.map.name) + b"node"
        self.keys = [key_prefix(self.map.name) + stored_key(place(self.map, key)) for key in KEYS]
        usage = {"frequency": 0} if "lfu" in policy else {"idletime": IDLE_S}
        for key in self.keys:
            dump = self.nodes[0].dump(key) or self.nodes[1].dump(key)
            for node in self.nodes:
                node.restore(key, 86_400_000, dump, replace=True, **usage)

    def unused(self, node: Any) -> list[bytes]:
        present = [key for key in self.keys if node.exists(key)]
        if "lfu" in self.policy:
            return [key for key in present if node.object("freq", key) == 0]
        return [key for key in present if node.object("idletime", key) >= IDLE_S]

    def mark(self, node: Any, state: str) -> None:
        node.set(self.marker, unpack(node.get(self.marker))._replace(state=state).pack())

    def delete_except_on(self, node: Any, index: int) -> None:
        value = node.get(self.keys[index])
        with holdfast.ShardedStore(self.urls, replicas=2, write=1, read=1, within_s=30) as store:
            while any(b"value" in each.get(self.keys[index]) for each in self.nodes):
                store.delete(KEYS[index])
        node.set(self.keys[index], value)


@pytest.fixture
def cache(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[FullCache]:
    with ExitStack() as stack:
        yield FullCache(stack, tmp_path, getattr(request, "param", "allkeys-lru"))


@pytest.mark.parametrize("cache", ["allkeys-lru", "allkeys-lfu", "volatile-lru", "volatile-lfu"], indirect=True)
def test_a_repair_uses_no_key_and_brings_no_evicted_key_back(cache: FullCache) -> None:
    first, second = cache.nodes
    first.delete(cache.keys[0])
    second.delete(cache.keys[-1])
    assert cache.admin.repair() == 0
    assert cache.unused(first) == cache.keys[1:]
    assert cache.unused(second) == cache.keys[:-1]
    assert not first.exists(cache.keys[0])
    assert 80_000 < first.ttl(cache.keys[1]) <= 86_400


@pytest.mark.parametrize("forbidden", [(), ("-client", "-restore"), ("-object", "-memory", "-dump")])
def test_a_repair_spreads_deletions_whose_loss_nobody_noticed(cache: FullCache, forbidden: tuple[str, ...]) -> None:
    for index, node in enumerate(cache.nodes):
        node.execute_command("ACL", "SETUSER", "default", *forbidden)
        cache.delete_except_on(node, index)
    assert cache.admin.repair() == 2
    for node in cache.nodes:
        assert [b"value" in data for data in node.mget(cache.keys[:3])] == [False, False, True]
        assert unpack(node.get(cache.marker)).state == SERVING


@pytest.mark.parametrize("state", [BEHIND, pytest.param(EMPTY, marks=pytest.mark.slow)])
def test_a_node_catches_up_although_a_tombstone_was_evicted(cache: FullCache, state: str) -> None:
    current, returned = cache.nodes
    cache.delete_except_on(returned, 0)
    current.delete(cache.keys[0])
    returned.delete(*cache.keys[10:])
    cache.mark(returned, state)
    cache.admin.repair()
    for node in cache.nodes:
        assert not node.exists(cache.keys[0])
        assert cache.unused(node) == cache.keys[1:], "a copy is as unused as its original"
        assert unpack(node.get(cache.marker)).state == SERVING


@pytest.mark.parametrize("cache", ["allkeys-lru", "allkeys-random"], indirect=True)
def test_an_evicted_marker_is_no_loss_but_a_flush_is(cache: FullCache) -> None:
    node = cache.nodes[0]
    cache.mark(node, BEHIND)
    cache.admin.repair()
    node.persist(key_prefix(cache.map.name) + b"spare")  # as the probes of a running program would
    marker = node.get(cache.marker)
    node.delete(cache.marker)
    assert [each.state for each in cache.admin.status().nodes] == [SERVING, SERVING]
    assert node.get(cache.marker) == marker
    node.flushall()
    assert {each.state for each in cache.admin.status().nodes} == {"lost its memory, or is new", SERVING}
