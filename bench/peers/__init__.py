"""The locks to compare on each engine: those of holdfast and of other libraries.

``make(url)`` returns a context manager that yields a lock. The lock is itself a context manager, which can be entered
many times. For asyncio both are asynchronous.
"""

from __future__ import annotations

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
from ..server_time import PROCESSES, CommandTimes, processes_of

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
"""Each name is a module of this package whose ``ENGINE`` is an `Engine`."""

PATIENCE_S = 60.0
"""How long holdfast waits for a server. So a stall shows as a long wait, as it does for the other libraries."""


class Missing(Exception):
    """Raised if something that a library needs is not installed. The message says what."""


NOT_HERE = (ImportError, FileNotFoundError, Missing)
"""Errors that mean that a library or a program is not installed."""


class Peer(NamedTuple):
    """A lock of some library whose speed is measured."""

    name: str
    make: Callable[[str], Any]
    """In Java, returns the command line of a worker."""
    api: Literal["threads", "asyncio", "java"] = "threads"
    fair: bool = False
    """Whether waiters are served in the order of a queue."""
    use: Literal["both", "pair", "contended"] = "both"
    baseline: bool = False
    """Whether this is no real lock but the least that one can cost."""
    at: str = ""
    """The name of the engine that this lock belongs to, if it is compared on the page of another one."""

    @property
    def ours(self) -> bool:
        """Whether this is a lock of holdfast."""
        return self.name.startswith("holdfast")

    @property
    def rival(self) -> bool:
        """Whether holdfast is compared with this lock."""
        return not (self.ours or self.baseline or self.at)

    @contextlib.contextmanager
    def blocking(self, url: str) -> Iterator[AbstractContextManager[Any]]:
        """Yield the lock for use by a thread. For a lock of asyncio, an event loop runs in the background."""
        if self.api == "threads":
            with self.make(url) as lock:
                yield lock
            return
        with asyncio.Runner() as runner:
            made: AbstractAsyncContextManager[Any] = self.make(url)
            lock = runner.run(made.__aenter__())
            yield OnLoop(lock, runner.get_loop().run_until_complete)
            runner.run(made.__aexit__(None, None, None))


class Engine(NamedTuple):
    """A kind of server, and the locks that are compared on it."""

    name: str
    title: str
    serve: Callable[[], AbstractContextManager[str]]
    """Starts a server, and yields its URL."""
    peers: tuple[Peer, ...]
    floor: str
    """The name of the lock whose acquire and release cost the least possible."""
    floor_note: str
    version: Callable[[str], str]
    """Returns the version of the server at a URL."""
    counter: Callable[[str], AbstractContextManager[Callable[[], Counter[str]]]] | None = None
    """Counts commands: ``with counter(url) as end:``, and then ``end()`` returns how many the clients have sent.

    They are counted by name, if that is known.
    """
    disturbs: bool = False
    """Whether counting slows down the server, so that it needs a separate run."""
    command_times: Callable[[str], CommandTimes] | None = None
    """Returns how often the server has executed each command, and how long that took."""
    compares_queues: bool = False
    """Whether the fair locks also compete among many processes that hold the lock for a millisecond."""
    stretch: int = 1
    """How many times longer contests are, because it takes long until all processes have joined the queue."""

    def peer(self, name: str) -> Peer:
        return next(peer for peer in self.peers if peer.name == name)


def engine(name: str) -> Engine:
    """Return the kind of server with this name, and its locks."""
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
    """Yield a function that returns how much a counter has grown since the block began."""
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
    """A lock of asyncio, used by one thread.

    Each call is a task of its own. A lock of holdfast belongs to a task, so it is released by its lease.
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


# -- locks for every engine: those of holdfast, and tooz, which has drivers for most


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
    """Return the name of the lock to use with these options.

    A client keeps its sticky lock, so other options need another name.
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
"""Locks that their process keeps. They send next to no requests, so they are measured on one engine only."""


@contextlib.contextmanager
def tooz(url: str) -> Iterator[Any]:
    from tooz import coordination

    coordinator = coordination.get_coordinator(url, f"bench{os.getpid()}".encode())
    coordinator.start(start_heart=True)
    yield coordinator.get_lock(b"tooz")
    coordinator.stop()
