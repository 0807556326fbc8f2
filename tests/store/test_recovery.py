"""Nodes die with or without their data, hang and come back: acknowledged writes are read, and no old values."""

import contextlib
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path

import pytest

import holdfast
from holdfast import StoreAdmin
from holdfast.errors import Unavailable
from holdfast.lab.servers import eventually
from holdfast.lab.servers.quorum import SYNCED, QuorumServers
from holdfast.lab.servers.redis import RedisServer
from holdfast.store.data.map import StoreMap

pytestmark = pytest.mark.live

_names = count()
KEYS = [f"key-{number}" for number in range(300)]
PATIENCE_S = 60.0


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[QuorumServers]:
    with QuorumServers(tmp_path_factory.mktemp("three"), count=3) as servers:
        yield servers


@pytest.fixture
def nodes(three: QuorumServers) -> Iterator[QuorumServers]:
    three.start()
    three.reset()
    yield three
    for server in three.servers:
        if server.process is not None:
            server.resume()


@pytest.fixture
def admin(nodes: QuorumServers, tmp_path: Path) -> Iterator[StoreAdmin]:
    """Of a store in a cell, on these three."""
    with holdfast.connect(f"sqlite:///{tmp_path}/cell.db") as client:
        yield StoreAdmin.create(client, f"cared-{next(_names)}", urls(nodes), partitions=64)


type NewStore = Callable[..., holdfast.ShardedStore]


@pytest.fixture
def new_store(admin: StoreAdmin, tmp_path: Path) -> Iterator[NewStore]:
    with contextlib.ExitStack() as made:

        def new_store(within_s: float = 20.0) -> holdfast.ShardedStore:
            client = made.enter_context(holdfast.connect(f"sqlite:///{tmp_path}/cell.db"))
            return made.enter_context(holdfast.ShardedStore(client, name=admin.map.name, within_s=within_s))

        yield new_store


@pytest.fixture
def store(new_store: NewStore) -> holdfast.ShardedStore:
    return new_store()


def urls(nodes: QuorumServers) -> dict[str, str]:
    return {f"n{number}": server.url for number, server in enumerate(nodes.servers)}


def states(admin: StoreAdmin) -> list[str]:
    return [node.state for node in admin.status().nodes]


def restarted(server: RedisServer) -> None:
    server.kill()
    server.start()


def has(server: RedisServer) -> int:
    """Return the number of records."""
    return int(server.command("EVAL", "return #redis.call('KEYS', 'holdfast:store:*:0???:key-*')", "0")[1:])


def test_a_node_that_was_killed_without_its_memory_is_filled_and_then_the_next_may_die(
    nodes: QuorumServers, admin: StoreAdmin, store: holdfast.ShardedStore
) -> None:
    store.set_many(dict.fromkeys(KEYS, b"x"))
    restarted(nodes.servers[0])
    assert store.get_many(KEYS) == dict.fromkeys(KEYS, b"x")
    eventually(lambda: states(admin) == ["serving"] * 3, PATIENCE_S)
    assert has(nodes.servers[0]) == len(KEYS)
    nodes.servers[1].kill()
    assert store.get_many(KEYS) == dict.fromkeys(KEYS, b"x")


@pytest.mark.slow
def test_a_node_that_came_back_with_an_old_snapshot_does_not_bring_old_values_back(
    nodes: QuorumServers, admin: StoreAdmin, store: holdfast.ShardedStore
) -> None:
    server = nodes.servers[1]
    store.set_many(dict.fromkeys(KEYS, b"old"))
    eventually(lambda: has(server) == len(KEYS))
    assert server.command("SAVE").startswith(b"+OK")
    try:
        store.set_many(dict.fromkeys(KEYS, b"new"))
        restarted(server)
        assert has(server) == len(KEYS)
        for key in KEYS[:50]:
            assert store.get(key) == b"new"
        eventually(lambda: states(admin) == ["serving"] * 3, PATIENCE_S)
    finally:
        (server.folder / "dump.rdb").unlink()
    nodes.servers[0].kill()
    assert store.get_many(KEYS) == dict.fromkeys(KEYS, b"new")


def test_a_node_that_hung_gets_what_it_missed(
    nodes: QuorumServers, admin: StoreAdmin, store: holdfast.ShardedStore
) -> None:
    store.set_many(dict.fromkeys(KEYS, b"old"))
    nodes.servers[2].pause()
    for key in KEYS:
        store.set(key, b"new")
    nodes.servers[2].resume()
    eventually(lambda: admin.repair() == 0, PATIENCE_S)
    eventually(lambda: states(admin) == ["serving"] * 3, PATIENCE_S)
    nodes.servers[0].pause()  # of the two that are left, both are read
    assert store.get_many(KEYS) == dict.fromkeys(KEYS, b"new")


@pytest.mark.slow
def test_where_all_lost_their_memory_a_store_says_so_until_the_loss_is_accepted(
    nodes: QuorumServers, admin: StoreAdmin, store: holdfast.ShardedStore, new_store: NewStore
) -> None:
    store.set("k", b"x")
    for server in nodes.servers:
        restarted(server)
    eventually(lambda: states(admin) == ["empty"] * 3, PATIENCE_S)
    hasty = new_store(within_s=0.5)

    def says_so() -> bool:
        with pytest.raises(Unavailable) as refused:
            hasty.get("k")
        return "lost its data" in str(refused.value)

    eventually(says_so)  # once its nodes answer in time
    admin.repair(accept_lost=True)
    eventually(lambda: states(admin) == ["serving"] * 3, PATIENCE_S)
    assert store.get("k") is None
    store.set("k", b"y")
    assert store.get("k") == b"y"


@pytest.mark.slow
def test_a_cache_gives_what_is_left_and_fills_a_node_that_came_back(nodes: QuorumServers) -> None:
    def copies() -> int:
        return sum(has(server) for server in nodes.servers)

    with holdfast.ShardedStore.cache(urls(nodes), name=f"cache-{next(_names)}") as cache:

        def written_twice() -> bool:
            cache.set_many(dict.fromkeys(KEYS, b"x"))  # the second copy is not waited for
            return copies() == 2 * len(KEYS)

        eventually(written_twice, PATIENCE_S)
        restarted(nodes.servers[0])
        eventually(lambda: copies() == 2 * len(KEYS), PATIENCE_S / 2)
        eventually(lambda: cache.get_many(KEYS) == dict.fromkeys(KEYS, b"x"), PATIENCE_S / 2)


@pytest.mark.slow
def test_a_repair_fills_a_node_where_no_client_stays(
    nodes: QuorumServers, admin: StoreAdmin, store: holdfast.ShardedStore
) -> None:
    store.set_many(dict.fromkeys(KEYS, b"x"))
    store.close()
    restarted(nodes.servers[0])
    admin.repair()
    assert states(admin) == ["serving"] * 3
    assert has(nodes.servers[0]) == len(KEYS)


@pytest.mark.slow
def test_a_server_that_syncs_is_caught_up_after_a_restart_and_filled_after_a_snapshot(tmp_path: Path) -> None:
    """No client runs in the background, so each state stays until the test ends it."""
    with QuorumServers(tmp_path, *SYNCED, count=3) as nodes:
        first, _, last = nodes.servers
        admin = StoreAdmin(None, "store", map=StoreMap.static(urls(nodes)))
        with holdfast.ShardedStore(urls(nodes), within_s=20.0, keep=False) as store:
            store.get("any")
            first.kill()
            snapshot = shutil.copytree(first.folder, tmp_path / "snapshot")
            store.set_many(dict.fromkeys(KEYS, b"x"))
        first.start()
        assert (states(admin), has(first)) == (["behind", "serving", "serving"], 0)
        assert (admin.wait(PATIENCE_S), has(first)) == (True, len(KEYS))

        def beat() -> bytes:
            admin.status()
            return last.command("HGET", "holdfast:store:store:beats", "n0")

        earlier = beat()
        eventually(lambda: beat() != earlier, PATIENCE_S)
        for declared in (False, True):
            first.kill()
            shutil.rmtree(first.folder)
            shutil.copytree(snapshot, first.folder)
            if declared:
                for server in nodes.servers[1:]:
                    server.command("HDEL", "holdfast:store:store:beats", "n0")  # so that only the command can tell
                with RedisServer(first.folder, *SYNCED) as hidden:
                    options = [f"--node={name}={url}" for name, url in urls(nodes).items()]
                    command = ["store", "restored", "store", "n0", "--at", hidden.url, "--engine=memory://", *options]
                    subprocess.run([sys.executable, "-m", "holdfast", *command], check=True)
            first.start()
            assert states(admin) == ["empty", "serving", "serving"]
            assert (admin.wait(PATIENCE_S), has(first)) == (True, len(KEYS))
