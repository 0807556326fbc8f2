"""The libraries that a service takes its lock from, and elects its leader with."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple, Protocol

import kazoo.client
import psycopg
import psycopg_pool
import redis

import holdfast

from .engines import POSTGRES, REDIS, ZOOKEEPER, Engine

THREADS = 4
TIMEOUT_S = 2.0
TTL_S = 15.0
"""holdfast's default. redis-py's lock has none, and would outlive a killed holder for ever."""
LOCK = "stock"
ELECTION = "leader"

Callback = Callable[[], None]


class Library(Protocol):
    """The client that the threads of one worker share."""

    def run_locked(self, work: Callback) -> None:
        """Call ``work`` under the lock. Raise any error if the lock is not acquired within `TIMEOUT_S`."""

    def lead(self, on_elected: Callback) -> None:
        """Wait for the leadership, and keep it until the process ends."""

    def close(self) -> None: ...


class Holdfast:
    """A client of holdfast, with ``options`` for `holdfast.connect`."""

    def __init__(self, url: str, **options: Any) -> None:
        self._client = holdfast.connect(url, **options)
        self._client.ping()

    def run_locked(self, work: Callback) -> None:
        with self._client.lock(LOCK, timeout_s=TIMEOUT_S):
            work()

    def lead(self, on_elected: Callback) -> None:
        with self._client.election(ELECTION).campaign():
            on_elected()
            threading.Event().wait()

    def close(self) -> None:
        self._client.close()


class RedisPy:
    """redis-py's lock. A leader renews it as often as holdfast renews a lease."""

    def __init__(self, url: str) -> None:
        self._client = redis.Redis.from_url(url, socket_timeout=TIMEOUT_S, socket_connect_timeout=TIMEOUT_S)
        self._client.ping()

    def run_locked(self, work: Callback) -> None:
        with self._client.lock(LOCK, timeout=TTL_S, blocking_timeout=TIMEOUT_S):
            work()

    def lead(self, on_elected: Callback) -> None:
        with self._client.lock(ELECTION, timeout=TTL_S) as lock:
            on_elected()
            while lock.reacquire():
                time.sleep(TTL_S / 3)

    def close(self) -> None:
        self._client.close()


class Advisory:
    """PostgreSQL's advisory lock, on a pool with one connection for each thread."""

    def __init__(self, url: str) -> None:
        self._url = url
        settings = {"options": f"-c lock_timeout={TIMEOUT_S:g}s"}
        self._pool = psycopg_pool.ConnectionPool(url, kwargs=settings, min_size=THREADS, timeout=TIMEOUT_S, open=True)
        self._pool.wait()

    def run_locked(self, work: Callback) -> None:
        with self._pool.connection() as connection:
            connection.execute("SELECT pg_advisory_xact_lock(hashtext(%s))", [LOCK])
            work()

    def lead(self, on_elected: Callback) -> None:
        with psycopg.connect(self._url, autocommit=True) as connection:
            connection.execute("SELECT pg_advisory_lock(hashtext(%s))", [ELECTION])
            on_elected()
            threading.Event().wait()

    def close(self) -> None:
        self._pool.close()


class Kazoo:
    """kazoo's lock, which is also what its recipe for elections uses."""

    def __init__(self, url: str) -> None:
        self._client = kazoo.client.KazooClient(url.partition("://")[2])
        self._client.start()

    def run_locked(self, work: Callback) -> None:
        lock = self._client.Lock(f"/{LOCK}")
        if not lock.acquire(timeout=TIMEOUT_S):
            raise TimeoutError
        try:
            work()
        finally:
            lock.release()

    def lead(self, on_elected: Callback) -> None:
        with self._client.Lock(f"/{ELECTION}"):
            on_elected()
            threading.Event().wait()

    def close(self) -> None:
        self._client.stop()
        self._client.close()


class Contender(NamedTuple):
    """A library on an engine: one column of the tables."""

    engine: Engine
    name: str
    connect: Callable[[str], Library]
    """A class or a `functools.partial`, since it is pickled. The workers call it in a folder that they share."""

    @property
    def title(self) -> str:
        return f"{self.engine.title}: {self.name}"


_with_options = partial(Holdfast, liveness_dir="liveness", fail_fast_s=2)

CONTENDERS = (
    Contender(REDIS, "holdfast", Holdfast),
    Contender(REDIS, "with options", _with_options),
    Contender(REDIS, "redis-py", RedisPy),
    Contender(POSTGRES, "holdfast", Holdfast),
    Contender(POSTGRES, "with options", _with_options),
    Contender(POSTGRES, "advisory lock", Advisory),
    Contender(ZOOKEEPER, "holdfast", Holdfast),
    Contender(ZOOKEEPER, "with options", _with_options),
    Contender(ZOOKEEPER, "kazoo", Kazoo),
)
