"""The engines that a rush runs on."""

import contextlib
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import holdfast
from holdfast.lab.servers.etcd import EtcdServer
from holdfast.lab.servers.mongodb import MongoServer
from holdfast.lab.servers.mysql import MySqlServer
from holdfast.lab.servers.postgres import PostgresServer
from holdfast.lab.servers.quorum import QuorumServers
from holdfast.lab.servers.redis import RedisServer
from holdfast.lab.servers.zookeeper import ZooKeeperServer

from ..common import serving


class RushEngine(NamedTuple):
    """An engine's server, and the subjects that run on it beside holdfast's lock."""

    title: str
    server: Callable[[Path], Any] | None
    peers: tuple[str, ...] = ()
    lacks: tuple[str, ...] = ()

    @contextlib.contextmanager
    def serve(self) -> Iterator[str]:
        """Start the server, and yield its URL once holdfast has set up its tables."""
        with contextlib.ExitStack() as stack:
            if self.server is None:
                url = f"sqlite:///{stack.enter_context(tempfile.TemporaryDirectory())}/rush.db"
            else:
                server = stack.enter_context(serving(self.server))
                # MongoDB's driver would otherwise learn the server's own address, and bypass a relay.
                url = server.direct_url if isinstance(server, MongoServer) else server.url
            with holdfast.connect(url) as client, client.lock("set-up"):
                pass
            yield url


ENGINES = {
    "redis": RushEngine("Redis", RedisServer, peers=("redis-py", "redis-py behind a mutex")),
    "postgres": RushEngine("PostgreSQL", PostgresServer, peers=("advisory lock behind a pool",)),
    "zookeeper": RushEngine("ZooKeeper", ZooKeeperServer, peers=("kazoo",)),
    "etcd": RushEngine("etcd", EtcdServer),
    "quorum": RushEngine("Redis quorum", QuorumServers, lacks=("semaphore", "read-write lock", "rate limit", "once")),
    "mysql": RushEngine("MySQL", lambda folder: MySqlServer(folder, "--innodb-flush-log-at-trx-commit=0")),
    "mongodb": RushEngine("MongoDB", MongoServer),
    "sqlite": RushEngine("SQLite", None),
}
