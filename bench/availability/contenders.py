"""The libraries that a service takes its lock from, and elects its leader with."""

import enum
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import Any, Literal, NamedTuple, Protocol

import kazoo.client
import psycopg
import psycopg_pool
import redis

import holdfast

from .engines import POSTGRES, REDIS, ZOOKEEPER, Engine

THREADS = 4
SESSION_S = 10
"""The session with ZooKeeper, which decides how long a dead holder blocks. holdfast gets kazoo's default."""

TIMEOUT_S = 2.0
TTL_S = 15.0
"""holdfast's default. redis-py's lock has none, and would outlive a killed holder for ever."""
LOCK = "stock"
ELECTION = "leader"

type Callback = Callable[[], None]


class Held(NamedTuple):
    """What a library offers to the holder of its lock."""

    check: Callable[[], object]
    """Raises if the holder should stop. Renews a lock that does not renew itself."""
    token: int | None = None
    connection: psycopg.Connection[Any] | None = None


type Work = Callable[[Held], None]


class Guard(enum.Enum):
    """What protects the data from a former holder."""

    NOTHING = enum.auto()
    TOKEN = enum.auto()
    """The storage checks the lock's fencing token."""
    OWN_TOKEN = enum.auto()
    """The storage checks a token that the program has made itself."""
    CONNECTION = enum.auto()
    """The data is in the lock's database, and is written in the lock's transaction."""


class Library(Protocol):
    """The client that the threads of one worker share."""

    def run_locked(self, work: Work) -> None:
        """Call ``work`` under the lock. Raise any error if the lock is not acquired within `TIMEOUT_S`."""

    def lead(self, on_elected: Callback) -> None:
        """Wait for the leadership, and keep it until the process ends."""

    def close(self) -> None: ...


class Holdfast:
    """A client of holdfast, with ``options`` for `holdfast.connect`."""

    on_unsure: Literal["pass", "raise"] = "pass"

    def __init__(self, url: str, **options: Any) -> None:
        if url.startswith("zookeeper:"):
            url += f"?session_timeout_s={SESSION_S}"
        self._client = holdfast.connect(url, **options)
        self._client.ping()

    def run_locked(self, work: Work) -> None:
        with self._client.lock(LOCK, timeout_s=TIMEOUT_S, on_unsure=self.on_unsure) as lease:
            work(Held(lease.ensure_held, lease.token))

    def lead(self, on_elected: Callback) -> None:
        with self._client.election(ELECTION).campaign():
            on_elected()
            threading.Event().wait()

    def close(self) -> None:
        self._client.close()


class CautiousHoldfast(Holdfast):
    """A client whose holders stop after one failed renewal."""

    on_unsure = "raise"


class RedisPy:
    """redis-py's lock. A leader renews it as often as holdfast renews a lease."""

    def __init__(self, url: str) -> None:
        # A socket timeout below the default would abandon requests in a short stall, and leave their key behind.
        self._client = redis.Redis.from_url(url)
        self._client.ping()

    def run_locked(self, work: Work) -> None:
        with self._client.lock(LOCK, timeout=TTL_S, blocking_timeout=TIMEOUT_S) as lock:
            work(Held(lock.reacquire))  # which also checks that the lock is still owned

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
        check = psycopg_pool.ConnectionPool.check_connection
        self._pool = psycopg_pool.ConnectionPool(
            url, kwargs=settings, min_size=THREADS, timeout=TIMEOUT_S, check=check, open=True
        )
        self._pool.wait()

    def run_locked(self, work: Work) -> None:
        with self._pool.connection() as connection:
            connection.execute("SELECT pg_advisory_xact_lock(hashtext(%s))", [LOCK])
            work(Held(lambda: connection.execute("SELECT 1"), connection=connection))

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
        self._client = kazoo.client.KazooClient(url.partition("://")[2], timeout=SESSION_S)
        self._client.start()

    def run_locked(self, work: Work) -> None:
        lock = self._client.Lock(f"/{LOCK}")
        if not lock.acquire(timeout=TIMEOUT_S):
            raise TimeoutError
        changes: list[str] = []

        def check() -> None:
            if changes or not self._client.connected:
                raise ConnectionError("the session was suspended or lost")

        self._client.add_listener(changes.append)
        try:
            work(Held(check))
        finally:
            self._client.remove_listener(changes.append)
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
    guard: Guard | None = None
    """None if the holders write no data."""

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

SAFETY_CONTENDERS = (
    Contender(REDIS, "holdfast", Holdfast, Guard.TOKEN),
    Contender(REDIS, "holdfast, token unchecked", Holdfast, Guard.NOTHING),
    Contender(REDIS, "holdfast, `on_unsure`", CautiousHoldfast, Guard.TOKEN),
    Contender(REDIS, "redis-py", RedisPy, Guard.NOTHING),
    Contender(REDIS, "redis-py, own token", RedisPy, Guard.OWN_TOKEN),
    Contender(POSTGRES, "holdfast", Holdfast, Guard.TOKEN),
    Contender(POSTGRES, "advisory lock", Advisory, Guard.NOTHING),
    Contender(POSTGRES, "advisory lock, same connection", Advisory, Guard.CONNECTION),
    Contender(ZOOKEEPER, "holdfast", Holdfast, Guard.TOKEN),
    Contender(ZOOKEEPER, "kazoo", Kazoo, Guard.NOTHING),
    Contender(ZOOKEEPER, "kazoo, own token", Kazoo, Guard.OWN_TOKEN),
)
