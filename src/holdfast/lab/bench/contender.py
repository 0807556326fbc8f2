"""The interface for locks that are benchmarked, and its implementation for holdfast's own lock.

A lock is used as a context manager. holdfast's implementation also counts the requests that it sends to the server.
"""

from collections.abc import Callable, Sequence
from typing import Any, Protocol, cast

from ...contract import BlockingLink, Engine, Request
from ...core.locks.waiting import Strategy
from ...engines import resolve
from ...sync import Client


class Contender(Protocol):
    """The interface that a lock must implement to be benchmarked. Each benchmark process has its own instance."""

    @property
    def calls(self) -> int:
        """How many requests this lock has sent to the server so far."""
        ...

    def __enter__(self) -> object: ...

    def __exit__(self, kind: object, error: object, trace: object, /) -> object: ...

    def close(self) -> None:
        """Close the lock's connections."""
        ...


type Make = Callable[[], Contender]
"""A factory that each benchmark process calls to create its lock object.

It is pickled to reach those processes, so it must be a module-level function or class, or a `partial`.
"""


class Counted:
    """A wrapper for an engine that counts the requests sent to it, for benchmarks."""

    def __init__(self, engine: Engine) -> None:
        self.engine = engine
        self.calls = 0

    def __getattr__(self, name: str) -> Any:
        return getattr(self.engine, name)

    def blocking_link(self) -> BlockingLink:
        return cast(BlockingLink, _CountedLink(self.engine.blocking_link(), self))


class _CountedLink:
    """A wrapper of a connection that counts the requests sent over it."""

    def __init__(self, link: BlockingLink, counted: Counted) -> None:
        self._link = link
        self._counted = counted

    def __getattr__(self, name: str) -> Any:
        return getattr(self._link, name)

    def call[T](self, request: Request[T], timeout_s: float) -> T:
        self._counted.calls += 1
        return self._link.call(request, timeout_s)

    def call_many[T](self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        self._counted.calls += len(requests)
        return self._link.call_many(requests, timeout_s)


class HoldfastContender:
    """A wrapper around a holdfast lock for use in benchmarks. It is a context manager, and counts the
    requests that the lock sends.

    ``strategy`` and ``options`` are passed on to `Client.lock`.
    """

    def __init__(self, url: str, namespace: str, name: str, strategy: Strategy, **options: Any) -> None:
        self._engine = Counted(resolve(url, namespace, "machine"))
        self._client = Client(cast(Engine, self._engine))
        self._lock = self._client.lock(name, strategy=strategy, **options)

    @property
    def calls(self) -> int:
        return self._engine.calls

    def __enter__(self) -> None:
        self._lock.acquire()

    def __exit__(self, *exc: object) -> None:
        self._lock.release()

    def close(self) -> None:
        self._client.close()
