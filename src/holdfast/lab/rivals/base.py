"""The interface through which a fault-injection test uses the lock of another library."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol


@dataclass(frozen=True, slots=True)
class AdapterOptions:
    """The options with which a fault-injection test creates its adapter for a third-party lock library."""

    url: str
    """The engine's URL, as `holdfast.connect` accepts it."""
    ttl_s: float
    who: str


class RivalLock(Protocol):
    """The methods that a competing library's lock must offer, so that fault-injection tests can
    compare it with holdfast's.

    Each instance is used by one thread.
    """

    def acquire(self, timeout_s: float) -> bool:
        """Wait for the lock for up to ``timeout_s`` seconds. Return whether it was acquired."""
        ...

    def release(self) -> bool:
        """Release the lock. Return False if it had been lost before."""
        ...

    def lost_at(self) -> float | None:
        """Return the time at which the lock library under test signalled that this lock was
        lost, or None if it has not.
        """
        ...

    def close(self) -> None:
        """Close the connections that the third-party lock library under test has to its server."""
        ...


class Rival(NamedTuple):
    """Another library whose lock is compared with that of holdfast."""

    engine: str
    """The kind of server that this library's lock runs on, such as "redis". It is a key of `storm.targets.SITES`."""
    package: str
    module: str
    make: Callable[[AdapterOptions], RivalLock]
    note: str


def plain_url(url: str) -> str:
    """Return a URL without its query string."""
    return url.partition("?")[0]


def session_s(ttl_s: float) -> float:
    """Return the ZooKeeper session timeout that holdfast uses for leases of ``ttl_s`` seconds.

    Tests that compare holdfast with other lock libraries give them the same timeout, for fairness.
    """
    return 1.5 * ttl_s + 1.5


class RivalAdapter:
    """Base class of the adapters with which tests use the locks of other libraries."""

    def __init__(self, lock: Any, close: Callable[[], object], not_ours: tuple[type[BaseException], ...]) -> None:
        self.lock = lock
        self._close = close
        self._not_ours = not_ours

    def acquire(self, timeout_s: float) -> bool:
        raise NotImplementedError

    def release(self) -> bool:
        try:
            return self.lock.release() is not False
        except self._not_ours:
            return False

    def lost_at(self) -> float | None:
        return None

    def close(self) -> None:
        self._close()
