"""The engines for the benchmark of leader election and partition assignment: how to start each server,
and which lease TTL to use.
"""

import contextlib
import functools
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

from holdfast.lab.servers import ServerProcess
from holdfast.lab.servers.etcd import EtcdServer
from holdfast.lab.servers.postgres import PostgresServer
from holdfast.lab.servers.quorum import SYNCED
from holdfast.lab.servers.redis import RedisServer
from holdfast.lab.servers.zookeeper import ZooKeeperServer

from ..common import serving


class FleetEngine(NamedTuple):
    """The settings of one engine, such as Redis or etcd, in the benchmark of leader
    election and partition assignment.
    """

    title: str
    server: Callable[[Path], ServerProcess] | None
    ttl_s: float
    expiry_s: Callable[[float], float] = lambda ttl_s: ttl_s
    """A function that takes a lease TTL, and returns how long a dead process can keep its locks at
    most. Both are in seconds.
    """

    @contextlib.contextmanager
    def serve(self) -> Iterator[str]:
        """Start the server, and yield its URL."""
        if self.server is None:
            with tempfile.TemporaryDirectory() as folder:
                yield f"sqlite:///{folder}/fleet.db"
        else:
            with serving(self.server) as server:
                yield server.url  # type: ignore[attr-defined]


def url_of(url: str, ttl_s: float) -> str:
    """Return the server URL ``url``, adjusted if needed to make leases last ``ttl_s`` seconds.

    Only a ZooKeeper URL changes. A lease on ZooKeeper lasts as long as the client's session, and the URL
    sets the session's length.
    """
    return f"{url}?ttl_s={ttl_s:g}" if url.startswith("zookeeper") else url


ENGINES = {
    "redis": FleetEngine("Redis", lambda folder: RedisServer(folder, *SYNCED), 1.0),
    # A session lasts 1.5 × ttl_s + 1.5 s, and ends at the server's next tick of 0.5 s.
    "zookeeper": FleetEngine("ZooKeeper", ZooKeeperServer, 1.0, lambda ttl_s: 1.5 * ttl_s + 2.0),
    # 2 s is the shortest TTL. etcd's own lease is a quarter longer, in whole seconds, and ends within another 0.5 s.
    "etcd": FleetEngine("etcd", EtcdServer, 2.0, lambda ttl_s: float(-(-1.25 * ttl_s // 1)) + 0.5),
    "postgres": FleetEngine("PostgreSQL", functools.partial(PostgresServer), 1.0),
    "sqlite": FleetEngine("SQLite", None, 1.0),
}
