"""A client leaves a server that has become a replica, if the server's name leads to the new primary."""

import contextlib
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path
from typing import Any

import pytest

pytest.importorskip("redis")

from holdfast.lab.proxy import TcpProxy
from holdfast.lab.servers import eventually
from holdfast.lab.servers.quorum import SYNCED, url_of
from holdfast.lab.servers.redis import RedisServer
from holdfast.store.data.record import RecordKey, stored_key
from holdfast.store.node.packing import key_prefix
from tests.support.store_live import open_store

pytestmark = pytest.mark.live

type Connect = Callable[..., Any]
_names = count()


class MovingName(contextlib.ExitStack):
    """An address that leads to the primary of two servers. Open connections stay where they are when it moves."""

    def __init__(self, folder: Path, *arguments: str) -> None:
        super().__init__()
        self.servers = []
        for name in ("a", "b"):
            (folder / name).mkdir(parents=True)
            server = RedisServer(folder / name, "--repl-diskless-sync-delay", "0", *arguments)
            self.servers.append(self.enter_context(server))
        self.proxy = TcpProxy(self.servers[0].port)
        self.callback(self.proxy.close)

    @property
    def port(self) -> int:
        return self.proxy.port

    @property
    def url(self) -> str:
        return self.proxy.url

    def fail_over(self) -> None:
        """Let the other server take over, as a planned failover does."""
        old, new = self.servers
        assert new.command("REPLICAOF", "127.0.0.1", str(old.port)).startswith(b"+OK")
        eventually(lambda: b"master_link_status:up" in new.command("INFO", "replication"))
        assert new.command("REPLICAOF", "NO", "ONE").startswith(b"+OK")
        assert old.command("REPLICAOF", "127.0.0.1", str(new.port)).startswith(b"+OK")
        self.proxy.target = ("127.0.0.1", new.port)
        self.servers.reverse()


@pytest.fixture(scope="module")
def names(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[MovingName]]:
    folder = tmp_path_factory.mktemp("names")
    with contextlib.ExitStack() as stack:
        yield [stack.enter_context(MovingName(folder / str(n), *SYNCED)) for n in range(3)]


def test_a_lock_stays_held_at_the_next_primary_and_can_be_released_there(
    names: list[MovingName], connect: Connect
) -> None:
    url = f"{names[0].url}/{next(_names)}"
    holder, other = connect(url), connect(url, patience_s=30)
    lease = holder.lock("x", ttl_s=60).acquire()
    other.lock("y").acquire().release()
    names[0].fail_over()
    assert other.lock("x").try_acquire() is None
    lease.release()
    following = holder.lock("x", ttl_s=2).acquire()  # after a promotion, this waits for its TTL
    following.extend(60)
    assert following.token > lease.token
    assert other.lock("x").try_acquire() is None
    following.release()


def test_a_quorum_goes_on_when_each_of_its_nodes_was_replaced(names: list[MovingName], connect: Connect) -> None:
    client = connect(url_of([name.port for name in names]), patience_s=60)
    lease = client.lock("x", ttl_s=0.5).acquire()
    lease.release()
    tokens = [lease.token]
    for name in names:
        name.fail_over()
        lease = client.lock("x", ttl_s=0.5).acquire(timeout_s=60)
        tokens.append(lease.token)
        lease.release()
    assert tokens == sorted(set(tokens))


@pytest.mark.quick_on("aio")
def test_a_store_writes_to_the_server_that_took_over(names: list[MovingName], api_name: str) -> None:
    store = open_store(api_name, [name.url for name in names], name=f"moving-{api_name}", within_s=30.0)
    try:
        store.set("key", b"old")
        names[0].fail_over()
        place = RecordKey(store.map().partition("key"), b"key")
        record = (key_prefix(f"moving-{api_name}") + stored_key(place)).decode()

        def has_arrived() -> bool:
            store.set("key", b"new")
            return b"new" in names[0].servers[0].command("GET", record)

        eventually(has_arrived, 60)
        assert store.get("key") == b"new"
    finally:
        store.close()
