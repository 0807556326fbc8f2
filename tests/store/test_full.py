"""A store whose nodes are full of what has expired or was cleared takes writes again."""

import contextlib
import re
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from holdfast import ShardedStore
from holdfast.errors import OutcomeUnknown, StaleToken, Unavailable
from holdfast.lab.servers import eventually
from holdfast.lab.servers.quorum import QuorumServers
from holdfast.lab.servers.redis import RedisServer
from holdfast.store.client.bulk import StoredItem

pytestmark = [pytest.mark.live, pytest.mark.slow]

PATIENCE_S = 60.0


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[QuorumServers]:
    with QuorumServers(tmp_path, count=3) as servers:
        yield servers


def urls(nodes: QuorumServers) -> list[str]:
    return [server.url for server in nodes.servers]


def used(server: RedisServer) -> int:
    found = re.search(rb"used_memory:(\d+)", server.command("INFO", "memory"))
    assert found
    return int(found[1])


def overfill(nodes: QuorumServers) -> None:
    for server in nodes.servers:
        assert server.command("CONFIG", "SET", "maxmemory", str(used(server) - 500_000)).startswith(b"+OK")


def write(store: ShardedStore, count: int, size: int, ttl_s: float | None) -> None:
    for start in range(0, count, 500):
        store.set_many({f"k{number}": bytes(size) for number in range(start, min(count, start + 500))}, ttl_s=ttl_s)


def takes_a_write(store: ShardedStore) -> bool:
    with contextlib.suppress(Unavailable, OutcomeUnknown):
        store.set("new", b"v")
        return True
    return False


@pytest.mark.parametrize(("count", "size"), [(10_000, 150), (50, 50_000)])
def test_expired_values_make_room_for_a_program_that_does_no_maintenance(
    nodes: QuorumServers, count: int, size: int
) -> None:
    with ShardedStore(urls(nodes), keep=False, within_s=20) as store:
        store.set("stays", b"v", ttl_s=3600)
        write(store, count, size, 0.5)
        overfill(nodes)
        eventually(lambda: store.count() == 1, PATIENCE_S)
        eventually(lambda: takes_a_write(store), PATIENCE_S)
        assert store.get_many(["stays", "new", "k0"]) == {"stays": b"v", "new": b"v"}


def test_clear_makes_room_on_nodes_that_are_full_of_tombstones_but_keeps_the_tokens(nodes: QuorumServers) -> None:
    with ShardedStore(urls(nodes), keep=False, within_s=20) as store:
        store.put("fenced", b"v", token=7)
        write(store, 10_000, 1, None)
        overfill(nodes)
        with ShardedStore(urls(nodes), keep=False, within_s=1) as hasty:
            assert not takes_a_write(hasty)

        def is_cleared() -> bool:
            store.clear()  # it purges nothing if a node is slow to answer
            return takes_a_write(store)

        eventually(is_cleared, PATIENCE_S)
        assert store.keys() == [b"new"]
        with pytest.raises(StaleToken):
            store.put("fenced", b"late", token=6)


@pytest.mark.parametrize("verb", ["restore", "update"])
def test_values_whose_counters_are_no_times_are_freed_when_they_expire(nodes: QuorumServers, verb: str) -> None:
    with (ShardedStore if verb == "restore" else ShardedStore.cache)(urls(nodes), within_s=20) as store:
        store.get("k")
        before, value = sum(map(used, nodes.servers)), bytes(200_000)
        if verb == "restore":
            store.restore(StoredItem(b"k%d" % number, value, time.time() + 2) for number in range(50))
        else:
            for number in range(50):
                store.update(f"k{number}", lambda _: value, ttl_s=1)
        eventually(lambda: sum(map(used, nodes.servers)) - before < 10_000_000, PATIENCE_S)
