"""The locks to compare on each engine: those of holdfast and of other libraries.

``make(url)`` returns a context manager that yields a lock. The lock is itself a context manager, which can be entered
many times. For asyncio both are asynchronous.
"""

import asyncio
import contextlib
import importlib
import os
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from pathlib import Path
from typing import Any, Literal, NamedTuple

from ..common import serving
from ..common.server_time import PROCESSES, CommandTimes, processes_of
from ..server_cost.by_hand import ByHand

ENGINES = (
    "redis",
    "quorum",
    "zookeeper",
    "etcd",
    "postgres",
    "postgres_disk",
    "mysql",
    "mysql_disk",
    "kubernetes",
    "file",
)
"""The engines on which lock libraries are benchmarked. Each has a module of that name in this package, which describes
it in the constant ``ENGINE``.
"""

PATIENCE_S = 60.0
"""holdfast's timeout for a server's reply, in seconds.

It is high so that a stalled server causes a long wait instead of an error, as it does with the other libraries.
"""


class Missing(Exception):
    """Raised when a benchmarked lock library cannot run because one of its dependencies is not installed. The
    message names the dependency.
    """


NOT_HERE = (ImportError, FileNotFoundError, Missing)
"""Errors that mean that a library or a program is not installed."""


class Peer(NamedTuple):
    """One lock implementation in the benchmark, from holdfast or from another library."""

    name: str
    make: Callable[[str], Any]
    """A function that takes a server URL, and returns a context manager that yields the lock.

    For a Java library, the function instead returns the command line that starts a worker process.
    """
    api: Literal["threads", "asyncio", "java"] = "threads"
    fair: bool = False
    """Whether waiters get the lock first come, first served."""
    use: Literal["both", "pair", "contended"] = "both"
    baseline: bool = False
    """Whether this entry is only a baseline that shows the minimum cost of locking, rather than a usable lock."""
    at: str = ""
    """The engine that this lock runs on, if it differs from the engine being benchmarked. For example, "postgres" for
    the PostgreSQL advisory lock that is shown in the Redis results.
    """

    @property
    def ours(self) -> bool:
        """Whether this is a lock of holdfast."""
        return self.name.startswith("holdfast")

    @property
    def rival(self) -> bool:
        """Whether this lock counts as a competitor in holdfast's performance targets. holdfast's own locks, baselines
        and locks on another engine do not.
        """
        return not (self.ours or self.baseline or self.at)

    @contextlib.contextmanager
    def blocking(self, url: str) -> Iterator[AbstractContextManager[Any]]:
        """Create this library's lock on the server at ``url``, and yield it for use in a plain ``with`` statement.

        If the library uses asyncio, each acquire and release runs on a private event loop.
        """
        if self.api == "threads":
            with self.make(url) as lock:
                yield lock
            return
        with asyncio.Runner() as runner:
            made: AbstractAsyncContextManager[Any] = self.make(url)
            lock = runner.run(made.__aenter__())
            yield OnLoop(lock, runner.get_loop().run_until_complete)
            runner.run(made.__aexit__(None, None, None))


@contextlib.contextmanager
def _by_name(url: str, **options: Any) -> Iterator[Any]:
    import holdfast

    with holdfast.connect(url, patience_s=PATIENCE_S, **options) as client:
        yield client.lock


def _monitored_by_name(url: str) -> AbstractContextManager[Any]:
    from prometheus_client import CollectorRegistry

    from holdfast import hooks

    return _by_name(url, fail_fast_s=2, hooks=[hooks.prometheus(registry=CollectorRegistry())])


@contextlib.asynccontextmanager
async def _by_name_on_loop(url: str) -> AsyncIterator[Any]:
    from holdfast import aio

    async with aio.connect(url, patience_s=PATIENCE_S) as client:
        yield client.lock


HOLDFAST_BY_NAME = (Peer("holdfast", _by_name), Peer("holdfast.aio", _by_name_on_loop, "asyncio"))
MONITORED = Peer("holdfast, with `fail_fast_s` and the Prometheus hook", _monitored_by_name)


def beside_by_hand(kind: Callable[[str], ByHand]) -> tuple[Peer, ...]:
    """Return the locks to measure with new names, with a hand-written one as the yardstick."""

    @contextlib.contextmanager
    def make(url: str) -> Iterator[Any]:
        with contextlib.closing(kind(url)) as way:
            yield lambda name: CallPair(lambda: way.take(name, 0), lambda: way.give_back(name, 0))

    return (Peer("by hand", make, baseline=True), *HOLDFAST_BY_NAME)


class Engine(NamedTuple):
    """An engine, such as Redis or etcd, together with the lock implementations that are benchmarked on it."""

    name: str
    title: str
    serve: Callable[[], AbstractContextManager[str]]
    """Starts a server, and yields its URL."""
    peers: tuple[Peer, ...]
    floor: str
    """The name of the entry in ``peers`` that serves as the baseline: the cheapest possible acquire
    and release on this engine.
    """
    floor_note: str
    version: Callable[[str], str]
    """Returns the version of the server at a URL."""
    counter: Callable[[str], AbstractContextManager[Callable[[], Counter[str]]]] | None = None
    """A context manager that counts the commands that clients send to the server. Inside ``with counter(url) as end:``,
    call ``end()`` to get the counts.

    The counts are keyed by command name, if the server reports names.
    """
    disturbs: bool = False
    """Whether counting the clients' commands slows the server down. If so, the benchmark counts commands in one run,
    and measures speed in another.
    """
    command_times: Callable[[str], CommandTimes] | None = None
    """Returns how often the server has executed each command, and how long that took."""
    compares_queues: bool = False
    """Whether to run an extra benchmark for the first-come, first-served locks. In it, many processes compete for one
    lock, and each holds it for a millisecond.
    """
    stretch: int = 1
    """A multiplier for the duration of the benchmarks in which processes compete for one lock. It is above 1 on
    engines where the processes are slow to join the lock's queue.
    """
    settle_s: float = 0.0
    """How much longer the fair locks compete before they are measured, until their clients have all connections."""
    by_name: tuple[Peer, ...] = HOLDFAST_BY_NAME
    """The locks that are measured with new names, the yardstick first. Each yields a function from a name to a lock."""
    used_bytes: Callable[[str], int] | None = None
    """Returns how many bytes of memory or disk the server uses for its data."""

    def peer(self, name: str) -> Peer:
        return next(peer for peer in self.peers if peer.name == name)


def engine(name: str) -> Engine:
    """Return the benchmark's description of the engine ``name``: how to start its server, and which
    lock libraries to measure.
    """
    found = importlib.import_module(f".{name}", __name__).ENGINE
    assert isinstance(found, Engine)
    return found


@contextlib.contextmanager
def served(kind: Callable[[Path], Any]) -> Iterator[str]:
    """Start a server of this kind, and yield its URL."""
    with serving(kind) as server:
        PROCESSES[server.url] = processes_of(server)
        yield server.url


@contextlib.contextmanager
def difference(read: Callable[[], int]) -> Iterator[Callable[[], Counter[str]]]:
    """Yield a function that returns how much the number from ``read()`` has grown since the ``with`` block began."""
    before = read()
    yield lambda: Counter({"": read() - before})


class CallPair:
    """A lock made of two functions, one to acquire and one to release it."""

    def __init__(self, acquire: Callable[[], object], release: Callable[[], object]) -> None:
        self._acquire, self._release = acquire, release

    def __enter__(self) -> None:
        self._acquire()

    def __exit__(self, *exc: object) -> None:
        self._release()


class OnLoop:
    """An adapter that lets synchronous code use an asyncio lock in a plain ``with`` statement.

    Acquire and release run in different tasks, but a holdfast lock belongs to the task that acquired it. So the adapter
    calls ``release`` on the lease object that ``acquire`` returned, if there is one.
    """

    def __init__(self, lock: Any, run: Callable[[Any], Any]) -> None:
        self._lock, self._run = lock, run

    def __enter__(self) -> None:
        taken = self._run(self._lock.acquire())
        self._release = (taken if hasattr(taken, "release") else self._lock).release

    def __exit__(self, *exc: object) -> None:
        self._run(self._release())


class OneUseLock:
    """Makes a new lock object for each acquisition, because some libraries allow only one use of an object."""

    def __init__(self, make: Callable[[], Any]) -> None:
        self._make = make

    def __enter__(self) -> None:
        self._lock = self._make()
        self._lock.acquire()

    def __exit__(self, *exc: object) -> None:
        self._lock.release()


# -- the locks that several engines share in the benchmark: holdfast's and tooz's


@contextlib.contextmanager
def _threads(url: str, **options: Any) -> Iterator[Any]:
    import holdfast

    with holdfast.connect(url, patience_s=PATIENCE_S) as client:
        yield client.lock(_own_name("threads", options), **options)


@contextlib.asynccontextmanager
async def _asyncio(url: str, **options: Any) -> AsyncIterator[Any]:
    from holdfast import aio

    async with aio.connect(url, patience_s=PATIENCE_S) as client:
        yield client.lock(_own_name("asyncio", options), **options)


def _own_name(api: str, options: dict[str, Any]) -> str:
    """Return a lock name that is specific to ``api`` and to the names of the lock's ``options``.

    With ``sticky=True``, a client keeps a lock after releasing it. A benchmark with other options must not
    compete for that same lock.
    """
    return " ".join((api, *options))


def _sticky(make: Callable[..., Any], **options: Any) -> Callable[[str], Any]:
    return lambda url: make(url, sticky=True, **options)


HOLDFAST = (
    Peer("holdfast", _threads, fair=True),
    Peer("holdfast.aio", _asyncio, "asyncio", fair=True),
)
STICKY = (
    Peer("holdfast, sticky", _sticky(_threads), use="pair"),
    Peer("holdfast.aio, sticky", _sticky(_asyncio), "asyncio", use="pair"),
    Peer("holdfast, sticky, 5 ms", _sticky(_threads, batch_s=0.005), use="contended"),
)
"""holdfast's locks with ``sticky=True``, which a process keeps after a release so that it can reuse them. They hardly
ever contact the server, so they are benchmarked on one engine only.
"""


@contextlib.contextmanager
def tooz(url: str) -> Iterator[Any]:
    from tooz import coordination

    coordinator = coordination.get_coordinator(url, f"bench{os.getpid()}".encode())
    coordinator.start(start_heart=True)
    yield coordinator.get_lock(b"tooz")
    coordinator.stop()
