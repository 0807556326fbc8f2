"""The lock implementations that `python -m bench locks` compares on a single ZooKeeper server."""

import contextlib
import re
from collections.abc import Callable, Iterator
from typing import Any

from holdfast.engines.zookeeper.target import target_at
from holdfast.lab.servers.zookeeper import ZooKeeperServer

from ..common.sessions import SESSION_S
from ..server_cost.by_hand import OnZooKeeper
from . import HOLDFAST, CallPair, Engine, Peer, beside_by_hand, difference, java, served, tooz
from .redis import connected


@contextlib.contextmanager
def _of_client(lock: Callable[[Any], Any], url: str) -> Iterator[Any]:
    from kazoo.client import KazooClient

    client = KazooClient(url.partition("://")[2], timeout=target_at(url).session_timeout_s)  # as holdfast's
    client.start(30)
    yield lock(client)
    client.stop()
    client.close()


def _kazoo_by_name(client: Any) -> Any:
    return lambda name: client.Lock(f"/kazoo/{name}")


def _floor(client: Any) -> Any:
    client.ensure_path("/floor")
    made: list[str] = []
    return CallPair(
        lambda: made.append(client.create("/floor/n", ephemeral=True, sequence=True)),
        lambda: client.delete(made.pop()),
    )


def _word(url: str, word: bytes) -> bytes:
    with connected(url) as connection:
        connection.sendall(word)
        return b"".join(iter(lambda: connection.recv(1 << 16), b""))


def _figure(url: str, name: bytes) -> int:
    found = re.search(rb"zk_%b\s+(\d+)" % name, _word(url, b"mntr"))
    assert found
    return int(found[1])


ENGINE = Engine(
    "zookeeper",
    "ZooKeeper",
    lambda: served(ZooKeeperServer),
    (
        Peer("floor", lambda url: _of_client(_floor, url), use="pair", baseline=True),
        *HOLDFAST,
        Peer("kazoo Lock", lambda url: _of_client(lambda client: client.Lock("/kazoo/bench"), url), fair=True),
        Peer("tooz", lambda url: tooz(url.replace("zookeeper://", "kazoo://") + f"?timeout={SESSION_S}"), fair=True),
        Peer(f"Curator InterProcessMutex, {java.JVMS} JVMs", java.command("InterProcessMutex"), "java", fair=True),
    ),
    "floor",
    "kazoo's create of an ephemeral, numbered node, and its delete",
    lambda url: f"ZooKeeper {_word(url, b'srvr').split(b'-')[0].rpartition(b' ')[2].decode()}",
    lambda url: difference(lambda: _figure(url, b"packets_received")),
    by_name=(*beside_by_hand(OnZooKeeper), Peer("kazoo Lock", lambda url: _of_client(_kazoo_by_name, url))),
    used_bytes=lambda url: _figure(url, b"approximate_data_size"),
)
