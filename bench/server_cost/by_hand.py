"""Minimal but correct locks, written directly with each server's own commands. They are the baselines for measuring the
load that holdfast puts on a server.

Each implementation has two clients, numbered 0 and 1. There is no polling or notification for waiters: the benchmark
simply knows when a lock is free again.
"""

import itertools
import sqlite3
import time
from importlib import import_module
from typing import Any, Protocol
from urllib.parse import urlsplit

from holdfast.engines.etcd.connection import EtcdConnection
from holdfast.engines.etcd.members import ClusterMembers
from holdfast.engines.etcd.replies import checked
from holdfast.engines.etcd.requests import KeyRange, absent, changed_at, delete, grant, keepalive, on_lease, put, txn
from holdfast.engines.etcd.target import target_at
from holdfast.lab.rivals.base import session_s

TTL_S = 60
"""The lease TTL in seconds, used for both holdfast's locks and the hand-written locks that they are compared with."""
KEPT = "kept"
"""The name of the lock used to measure lease renewals. The first of the benchmark's two clients holds it throughout."""


class ByHand(Protocol):
    """The operations whose cost to a server is benchmarked: taking, releasing and renewing a lock,
    and a compare-and-set write.

    Each engine has a minimal implementation that uses the server's own commands. ``client`` is 0 or 1, and
    selects one of two connections.
    """

    def take(self, name: str, client: int) -> bool:
        """Try to take the lock ``name`` without waiting. Return True if ``client`` got it."""
        ...

    def give_back(self, name: str, client: int) -> None:
        """Release a lock if this client still has it."""

    def renew(self, name: str, client: int) -> None:
        """Extend the time for which a client has a lock."""

    def put(self, value: bytes) -> None:
        """Overwrite the benchmark's cell by compare-and-set. The write succeeds only if nobody else has written since
        this object's previous write.
        """

    def close(self) -> None: ...


class OnRedis:
    """A minimal hand-written lock on Redis, used as a benchmark baseline. Each lock is a key that is set with
    `SET NX PX` and stores which client holds it.
    """

    def __init__(self, url: str) -> None:
        redis: Any = import_module("redis")
        self._clients = [redis.Redis.from_url(url) for _ in range(2)]
        owned = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call({}) end return 0"
        register = self._clients[0].register_script
        self._delete, self._extend = (
            register(owned.format("'del', KEYS[1]")),
            register(owned.format(f"'pexpire', KEYS[1], {TTL_S * 1000}")),
        )
        self._put = register(
            "if redis.call('hget', KEYS[1], 'version') ~= ARGV[1] then return 0 end"
            " redis.call('hset', KEYS[1], 'version', ARGV[2], 'value', ARGV[3]) return 1"
        )
        self._clients[0].hset("by hand: value", "version", 0)
        self._versions = itertools.pairwise(itertools.count())

    def take(self, name: str, client: int) -> bool:
        return bool(self._clients[client].set(f"by hand: {name}", client, nx=True, px=TTL_S * 1000))

    def give_back(self, name: str, client: int) -> None:
        assert self._delete([f"by hand: {name}"], [client], self._clients[client]) == 1

    def renew(self, name: str, client: int) -> None:
        assert self._extend([f"by hand: {name}"], [client], self._clients[client]) == 1

    def put(self, value: bytes) -> None:
        assert self._put(["by hand: value"], [*next(self._versions), value]) == 1

    def close(self) -> None:
        for client in self._clients:
            client.close()


class OnPostgres:
    """A minimal hand-written lock on PostgreSQL, used as a benchmark baseline. Each held lock is a table row, and
    fencing tokens come from a sequence.
    """

    def __init__(self, url: str) -> None:
        psycopg: Any = import_module("psycopg")
        self._clients = [psycopg.connect(url, autocommit=True, prepare_threshold=0) for _ in range(2)]
        for command in (
            "CREATE TABLE by_hand (name text PRIMARY KEY, owner int, fence bigint, ends timestamptz)",
            "CREATE TABLE by_hand_values (name text PRIMARY KEY, fence bigint, version bigint, value bytea)",
            "CREATE SEQUENCE by_hand_fences",
            "INSERT INTO by_hand_values VALUES ('x', 1, 0, '')",
        ):
            self._clients[0].execute(command)
        self._versions = itertools.count()

    def take(self, name: str, client: int) -> bool:
        done = self._clients[client].execute(
            f"INSERT INTO by_hand VALUES (%s, %s, nextval('by_hand_fences'), now() + interval '{TTL_S} s')"
            " ON CONFLICT (name) DO UPDATE SET owner = excluded.owner, fence = excluded.fence, ends = excluded.ends"
            " WHERE by_hand.ends < now() RETURNING fence",
            (name, client),
        )
        return done.fetchone() is not None

    def give_back(self, name: str, client: int) -> None:
        self._change(client, "DELETE FROM by_hand WHERE name = %s AND owner = %s", name, client)

    def renew(self, name: str, client: int) -> None:
        ends = f"now() + interval '{TTL_S} s'"
        self._change(client, f"UPDATE by_hand SET ends = {ends} WHERE name = %s AND owner = %s", name, client)

    def put(self, value: bytes) -> None:
        change = "SET value = %s, version = version + 1 WHERE name = 'x' AND fence = 1 AND version = %s"
        self._change(0, f"UPDATE by_hand_values {change}", value, next(self._versions))

    def _change(self, client: int, text: str, *values: Any) -> None:
        assert self._clients[client].execute(text, values).rowcount == 1

    def close(self) -> None:
        for client in self._clients:
            client.close()


class OnEtcd:
    """A minimal hand-written lock on etcd, used as a benchmark baseline.

    Each lock is a key attached to the holder's etcd lease. The key's revision serves as the fencing token.
    """

    def __init__(self, url: str) -> None:
        self._clients = [EtcdConnection(ClusterMembers(target_at(url)), 5) for _ in range(2)]
        self._leases = [self._ask(client, grant(TTL_S * 60)).id for client in range(2)]
        self._revision = 0

    def _ask(self, client: int, request: Any) -> Any:
        return checked(self._clients[client].exchange([request], 5)[0])

    def take(self, name: str, client: int) -> bool:
        key = f"by hand/{name}".encode()
        taken = self._ask(client, txn([absent(KeyRange(key))], [put(key, b"", self._leases[client])]))
        return bool(taken.succeeded)

    def give_back(self, name: str, client: int) -> None:
        key = KeyRange(f"by hand/{name}".encode())
        assert self._ask(client, txn([on_lease(key, self._leases[client])], [delete(key)])).succeeded

    def renew(self, name: str, client: int) -> None:
        self._ask(client, keepalive([self._leases[client]]))

    def put(self, value: bytes) -> None:
        key = b"by hand value"
        done = self._ask(0, txn([changed_at(KeyRange(key), self._revision)], [put(key, value)]))
        assert done.succeeded
        self._revision = done.revision

    def close(self) -> None:
        for client in self._clients:
            client.close()


class OnZooKeeper:
    """A minimal hand-written lock on ZooKeeper, used as a benchmark baseline.

    Each lock is an ephemeral node, which lasts as long as the client's session and needs no renewal. The id of the
    transaction that created the node serves as the fencing token.
    """

    def __init__(self, url: str) -> None:
        kazoo: Any = import_module("kazoo.client")
        self._exists = import_module("kazoo.exceptions").NodeExistsError
        self._clients = [kazoo.KazooClient(url.partition("://")[2], timeout=session_s(TTL_S)) for _ in range(2)]
        for client in self._clients:
            client.start(30)
        self._clients[0].create("/by_hand_value")
        self._versions = itertools.count()

    def take(self, name: str, client: int) -> bool:
        try:
            self._clients[client].create(f"/by_hand_{name}", ephemeral=True)
        except self._exists:
            return False
        return True

    def give_back(self, name: str, client: int) -> None:
        self._clients[client].delete(f"/by_hand_{name}")

    def renew(self, name: str, client: int) -> None:
        """Do nothing. The ZooKeeper client keeps its session alive by sending pings, so its locks need no renewal."""

    def put(self, value: bytes) -> None:
        self._clients[0].set("/by_hand_value", value, next(self._versions))

    def close(self) -> None:
        for client in self._clients:
            client.stop()
            client.close()


class OnSqlite:
    """A minimal hand-written lock on SQLite, used as a benchmark baseline.

    Each lock is a table row, which stays after a release to remember the last fencing token. The database uses the same
    PRAGMA settings as holdfast's SQLite engine.
    """

    def __init__(self, url: str) -> None:
        path = urlsplit(url).path + ".by_hand"
        self._clients = [sqlite3.connect(path, isolation_level=None, timeout=10) for _ in range(2)]
        for client in self._clients:
            client.execute("PRAGMA journal_mode = WAL")
            client.execute("PRAGMA synchronous = NORMAL")
            client.execute("PRAGMA wal_autocheckpoint = 4000")
        self._clients[0].executescript(
            "CREATE TABLE locks (name TEXT PRIMARY KEY, owner INT, fence INT, ends REAL) WITHOUT ROWID;"
            "CREATE TABLE contents (name TEXT PRIMARY KEY, fence INT, version INT, value BLOB) WITHOUT ROWID;"
            "INSERT INTO contents VALUES ('x', 1, 0, '')"
        )
        self._versions = itertools.count()

    def take(self, name: str, client: int) -> bool:
        now = time.time()
        done = self._clients[client].execute(
            "INSERT INTO locks VALUES (?, ?, 1, ?) ON CONFLICT (name) DO UPDATE SET owner = excluded.owner,"
            " fence = fence + 1, ends = excluded.ends WHERE owner IS NULL OR ends < ? RETURNING fence",
            (name, client, now + TTL_S, now),
        )
        return bool(done.fetchall())

    def give_back(self, name: str, client: int) -> None:
        self._change(client, "UPDATE locks SET owner = NULL WHERE name = ? AND owner = ?", name, client)

    def renew(self, name: str, client: int) -> None:
        self._change(
            client, "UPDATE locks SET ends = ? WHERE name = ? AND owner = ?", time.time() + TTL_S, name, client
        )

    def put(self, value: bytes) -> None:
        text = "UPDATE contents SET value = ?, version = version + 1 WHERE name = 'x' AND fence = 1 AND version = ?"
        self._change(0, text, value, next(self._versions))

    def _change(self, client: int, text: str, *values: Any) -> None:
        assert self._clients[client].execute(text, values).rowcount == 1

    def close(self) -> None:
        for client in self._clients:
            client.close()
