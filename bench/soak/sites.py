"""Start the servers for each engine of a soak test, and measure their stored entries, memory and CPU time."""

import contextlib
import importlib
import os
import sqlite3
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from holdfast.lab.servers import ServerProcess, aws
from holdfast.lab.servers.etcd import EtcdServer
from holdfast.lab.servers.postgres import PostgresServer
from holdfast.lab.servers.quorum import QuorumServers
from holdfast.lab.servers.redis import RedisServer
from holdfast.lab.servers.zookeeper import ZooKeeperServer

from .document_site import DocumentSite
from .limits import Stored
from .site import Site

IDLE_S = 3600.0
"""How many seconds an unused lock's row stays in PostgreSQL before clients may delete it."""


class SqliteSite(Site):
    """Measures the SQLite engine in a soak test.

    The stored entries are the database's rows, plus the marker files that show which processes are using the database.
    """

    def __init__(self, file: Path) -> None:
        super().__init__(f"sqlite:///{file}")
        self._file = file

    def stored(self) -> Stored:
        if not self._file.exists():
            return Stored(0, 0)
        beside = self._file.with_name(self._file.name + "-live")
        with contextlib.closing(sqlite3.connect(self._file, timeout=30)) as connection:
            tables = {name for (name,) in connection.execute("SELECT name FROM sqlite_master WHERE type = 'table'")}
            counts = {name: connection.execute(f"SELECT count(*) FROM {name}").fetchone()[0] for name in tables}
            (until,) = connection.execute("SELECT max(until) FROM tombstone").fetchone()
        expiring = counts.pop("tombstone")
        files = len(list(beside.iterdir())) if beside.is_dir() else 0
        return Stored(sum(counts.values()) + files, expiring, max(0.0, until - _uptime_s()) if until else 0.0)

    def memory_mb(self) -> float:
        """Return the size of the database file plus its write-ahead log, in megabytes."""
        files = (self._file, self._file.with_name(self._file.name + "-wal"))
        return sum(file.stat().st_size for file in files if file.exists()) / 1e6


class QuorumSite(Site):
    """Measures the quorum engine in a soak test. That engine stores each lock on several
    independent Redis servers.
    """

    def stored(self) -> Stored:
        """Return the counts of the fullest node, since every node keeps a copy of each entry."""
        found = Stored(0, 0)
        for server in self.servers:
            with _redis(server) as client:
                space = client.info("keyspace").get("db0", {"keys": 0, "expires": 0})
                some = [client.randomkey() for _ in range(20 if space["expires"] else 0)]
                left_s = max([client.pttl(key) / 1000 for key in some if key is not None], default=0.0)
            lasting = space["keys"] - space["expires"]
            found = Stored(
                max(found.lasting, lasting), max(found.expiring, space["expires"]), max(found.longest_s, left_s)
            )
        return found

    def memory_mb(self) -> float:
        """Return the megabytes that the Redis servers have in use. Freed memory that their
        allocators keep is not counted.
        """
        total = 0
        for server in self.servers:
            with _redis(server) as client:
                total += client.info("memory")["used_memory"]
        return total / 1e6


class RedisSite(QuorumSite):
    """Measures the stored keys, memory and CPU time of a single Redis server in a soak test."""

    keeps_names = True


class ZooKeeperSite(Site):
    """Measures a ZooKeeper server in a soak test.

    When nobody holds or waits for a lock, its znode remains for a short while, until ZooKeeper deletes it.
    """

    def stored(self) -> Stored:
        nodes, ephemeral, watches = self._statistics("znode_count", "ephemerals_count", "watch_count")
        return Stored(nodes - ephemeral + watches, ephemeral)

    def memory_mb(self) -> float:
        """Return the size of ZooKeeper's stored data in megabytes. The memory of its JVM would
        be a poor measure of that.
        """
        (size,) = self._statistics("approximate_data_size")
        return size / 1e6

    def _statistics(self, *names: str) -> list[int]:
        """Return the values of the ZooKeeper metrics ``names``, such as "znode_count", from the ``mntr`` command."""
        (server,) = self.servers
        assert isinstance(server, ZooKeeperServer)
        said = dict(line.split("\t")[:2] for line in server.command("mntr").decode().splitlines() if "\t" in line)
        return [int(said[f"zk_{name}"]) for name in names]


class EtcdSite(Site):
    """One etcd server, for a long test. Keys that are attached to an etcd lease expire."""

    def memory_mb(self) -> float:
        """Compact etcd's history, and then return the size of the remaining data in megabytes.

        The compaction deletes old revisions from the server, so that they are not counted.
        """
        (server,) = self.servers
        assert isinstance(server, EtcdServer)
        revision = server.status()["header"]["revision"]
        server.request("kv/compaction", {"revision": revision, "physical": True})
        return int(server.status()["dbSizeInUse"]) / 1e6

    def stored(self) -> Stored:
        (server,) = self.servers
        assert isinstance(server, EtcdServer)
        found = server.request("kv/range", {"key": "AA==", "range_end": "AA==", "keys_only": True}).get("kvs", [])
        leases = {kv["lease"] for kv in found if "lease" in kv}
        left_s = [int(server.request("lease/timetolive", {"ID": lease}).get("TTL", 0)) for lease in leases]
        expiring = sum("lease" in kv for kv in found)
        return Stored(len(found) - expiring, expiring, max(left_s, default=0.0))


class PostgresSite(Site):
    """Measures a PostgreSQL server in a soak test.

    A lock's row counts as an expiring entry, because clients may delete it an hour after its last use.
    """

    keeps_names = True

    def stored(self) -> Stored:
        server = self._server()
        tables = [name for (name,) in server.sql("SELECT tablename FROM pg_tables WHERE schemaname = 'holdfast'")]
        if not tables:
            return Stored(0, 0)
        (found,) = server.sql("SELECT " + ", ".join(f"(SELECT count(*) FROM holdfast.{name})" for name in tables))
        counts = dict(zip(tables, found, strict=True))
        expiring = counts["turnstile"] + counts["tombstone"]
        return Stored(sum(counts.values()) - expiring, expiring, IDLE_S if expiring else 0.0)

    def age(self) -> bool:
        past = f"{2 * IDLE_S * 1e6:.0f}"
        self._server().sql(f"UPDATE holdfast.turnstile SET touched = touched - {past}, next_end = next_end - {past}")
        return True

    def _server(self) -> PostgresServer:
        (server,) = self.servers
        assert isinstance(server, PostgresServer)
        return server

    def _pids(self) -> Sequence[int]:
        return self._server().family()


@contextlib.contextmanager
def _redis(server: ServerProcess) -> Iterator[Any]:
    import redis

    with contextlib.closing(redis.Redis(port=server.port)) as client:
        yield client


def _uptime_s() -> float:
    """Return the time by the clock that decides when entries in the SQLite file expire."""
    from holdfast.engines.sqlite import clock

    return clock.now()


@contextlib.contextmanager
def serving(name: str) -> Iterator[Site]:
    """Start the servers for the engine ``name``, such as "redis", and yield a `Site` that measures them.

    Raises `NotInstalled` if the server program is not installed.
    """
    with tempfile.TemporaryDirectory(prefix="holdfast-soak-") as path:
        folder = Path(path)
        if name == "memory":
            yield Site("memory://soak")
        elif name == "sqlite":
            yield SqliteSite(folder / "soak.db")
        elif name == "quorum":
            with QuorumServers(folder, count=3) as nodes:
                yield QuorumSite(nodes.url, nodes.servers)
        elif name in STORES:
            # The client's process inherits these settings, so that boto3 uses dummy keys and asks nobody for others.
            # They are never taken away, since another thread may be starting a client.
            for variable in [one for one in os.environ if one.startswith("AWS_") and one not in aws.ENVIRONMENT]:
                del os.environ[variable]
            os.environ.update(aws.ENVIRONMENT)
            kind = getattr(importlib.import_module(f"holdfast.lab.servers.{name}"), STORES[name])
            with kind(folder) as server, contextlib.closing(DocumentSite(server.new_url(), [server])) as documents:
                yield documents
        else:
            kind, site = SERVERS[name]
            with kind(folder) as server:
                yield site(server.url, [server])


def _zookeeper(folder: Path) -> ZooKeeperServer:
    """Return a ZooKeeper server that deletes childless container znodes every second, instead of every minute."""
    often = ("-Dznode.container.checkIntervalMs=1000", "-Dznode.container.maxPerMinute=1000000")
    return ZooKeeperServer(folder, "", *often)


STORES: Mapping[str, str] = {
    "mysql": "MySqlServer",
    "mongodb": "MongoServer",
    "kubernetes": "KubernetesServer",
    "consul": "ConsulServer",
    "dynamodb": "DynamoServer",
    "s3": "S3Server",
}
"""The servers of the document stores, by their modules. Some of these import a client library."""

SERVERS: Mapping[str, tuple[Any, type[Site]]] = {
    "redis": (RedisServer, RedisSite),
    "zookeeper": (_zookeeper, ZooKeeperSite),
    "etcd": (EtcdServer, EtcdSite),
    "postgres": (PostgresServer, PostgresSite),
}
