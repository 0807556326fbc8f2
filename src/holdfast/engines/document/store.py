"""The interface through which holdfast keeps its locks in a database that can compare and swap.

The guide is docs/other-engines.md, and `holdfast.testing.contract` has the tests that every backend must pass.
"""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import cached_property
from typing import Any, NamedTuple

from ...continuity import Continuity
from ...contract import Scope
from ...errors import Unavailable
from ..common.facts import ServerAccess


class Document(NamedTuple):
    """The text of a stored document, and its version.

    The version is what the backend checks in a conditional write, such as a number, an ETag or a hash of the text.
    Holdfast never interprets it, and only passes it back to the backend.
    """

    text: str
    version: Any


class Throttled(Unavailable):
    """Raised if the database refused a request because it is getting too many requests. Nothing was changed.

    Holdfast sends the request again after ``pause_s`` seconds.
    """

    def __init__(self, message: str = "the store is throttling this client", pause_s: float = 1.0) -> None:
        super().__init__(message)
        self.pause_s = pause_s


class DocumentWatch(ABC):
    """A subscription through which a backend reports changes of its documents to a client.

    The methods do not block, and any thread may call them.
    """

    @abstractmethod
    def follow(self, key: str) -> None:
        """Report the current content of the document ``key``, and then each change.

        After a reconnect, report the current content again. It does no harm to report older versions as well.
        """

    @abstractmethod
    def unfollow(self, key: str) -> None:
        """Stop reporting a document's changes. Those that are on their way may still be reported."""

    def rest(self, key: str, rest_s: float) -> None:  # noqa: B027
        """Note that only the last change of ``key`` in the next ``rest_s`` seconds matters, and only after that time.

        This optional method saves the waiters of a long queue from handling each hand-over.
        """

    @abstractmethod
    def close(self) -> None:
        """Stop reporting changes."""


class AdvisoryLocks(ABC):
    """One connection for a database's advisory locks, such as MySQL's GET_LOCK, which end with it.

    Only one thread at a time uses an instance. It reports failures as a `DocumentStore` does.
    """

    @abstractmethod
    def wait(self, mine: str, ahead: str, timeout_s: float) -> None:
        """Acquire the advisory lock ``mine``, and block until ``ahead`` is free or ``timeout_s`` seconds are over."""

    @abstractmethod
    def release(self, timeout_s: float) -> None:
        """Release all advisory locks of this connection."""

    @abstractmethod
    def close(self) -> None:
        """Close the connection."""


class DocumentStore(ABC):
    """A backend for small documents with unique keys and conditional writes (compare and swap). Subclass it to keep
    holdfast's locks in another database.

    Several threads may call your methods at the same time. ``timeout_s`` is how many seconds a call may take. A
    key has 1 to 120 lower-case letters, digits, dots and hyphens, and begins and ends with a letter or digit.
    Documents contain only ASCII text.

    The asyncio API calls your methods in threads. If your client library supports asyncio, add the coroutine methods
    ``read_async``, ``write_async`` and ``delete_async`` with the same arguments. Holdfast then awaits those instead.

    Your methods should report failures as follows:

    - If a request was certainly not executed, raise `holdfast.Unavailable`.
    - If the database asks clients to slow down, raise `Throttled`.
    - After a connection error or timeout, raise `holdfast.OutcomeUnknown`, or let an `OSError` propagate.

    After an `OutcomeUnknown` or `OSError`, holdfast reads the document again to see whether it was written.

    Run the tests in ``holdfast.testing.contract`` against your backend: import them all into a test module that has a
    fixture ``store``. They check that `write` and `delete` compare the version and change the document atomically.
    Outside these tests, holdfast checks that only on an empty backend, so never copy documents into an untested one.

    Implement `time` or `rough_time` if you can. Without either, a job that tries a lock once from a new machine each
    time, as in CI or a serverless function, never gets the lock of a dead holder.
    """

    name: str = "document"
    """The name of the kind of backend, for messages, such as ``mysql``."""
    scope: Scope = "fleet"
    """Who can share the backend: one "process", one "machine", or a "fleet" of machines."""
    most_bytes: int = 1_000_000
    """The maximum size of one document, in bytes."""
    write_every_s: float = 0.0
    """How many seconds must pass between two writes of one document. Some object stores allow one write a second."""
    _most_calls_at_once: int | None = None
    """How many calls can run at a time, if a small pool of connections limits that. One is kept free for releases."""

    is_reentrant: bool = False
    """Whether a signal handler may call the backend during a call. If not, the main thread's calls use a thread."""

    access: ServerAccess | None = None
    """The backend's hosts, and how secure the connection is, for `holdfast doctor`. None if there is no network."""

    @cached_property
    def continuity(self) -> Continuity:
        """Call its method ``lost(why)`` before the first reply from a server that may lack confirmed writes."""
        return Continuity()

    @property
    def where(self) -> str:
        """The address of the backend without passwords, for messages."""
        return self.name

    @property
    def identity(self) -> str:
        """A string that identifies where this backend keeps its data, such as a server address and a table name.

        It contains no passwords, and is the same for all clients that share the data.
        """
        return f"{self.name}:{id(self):x}"

    @abstractmethod
    def read(self, key: str, timeout_s: float) -> Document | None:
        """Return the document ``key``, or None. It must never be an outdated copy from a cache or replica."""

    @abstractmethod
    def write(self, key: str, text: str, version: Any, timeout_s: float) -> Any:
        """Write ``text`` to the database under ``key``, by compare-and-swap. Return the new version, or None if the
        stored version is no longer ``version``.

        With ``version=None``, write only if the key does not exist yet.

        An implementation may use a hash of the text as its version, because holdfast never writes the same text twice.
        """

    @abstractmethod
    def delete(self, key: str, version: Any, timeout_s: float) -> bool:
        """Delete a document if its stored version is still ``version``. Return whether it was deleted."""

    @abstractmethod
    def list(self, prefix: str, after: str, timeout_s: float) -> Sequence[str]:
        """Return the next keys that start with ``prefix``, in ascending order, beginning after the key ``after``.

        Return as many as one request gives, such as 1000, and an empty list only if there are no more.
        """

    def time(self, timeout_s: float) -> float | None:
        """Return the backend's time in seconds since 1970, or None. All clients must get it from one clock.

        With this optional method, every client sees a dead holder's lease expire on time. Without it or `rough_time`, a
        machine must first watch the lease go unrenewed for its whole TTL.
        """
        return None

    def rough_time(self, timeout_s: float) -> float | None:
        """Return the backend's time in seconds since 1970, or None. Two answers at one moment may differ by up to 25 s.

        Implement this instead of `time` if the time has whole seconds, as HTTP's ``Date`` does, or comes from one of
        several servers. Each call must ask a server. A client that has not watched a dead holder's lease then sees it
        expire up to 30 s late.
        """
        return None

    def watch(self, report: Callable[[str, Document | None], None]) -> DocumentWatch | None:
        """Return a new subscription to changes, or None if the database cannot push them.

        From its own thread, it calls ``report`` with a document's key and new content, which is None after a deletion.
        This optional method saves most polling, and lets clients notice a dead holder sooner.
        """
        return None

    waits: bool = False
    """Whether `wait` works. Otherwise holdfast reads a document again from time to time."""

    def wait(self, key: str, version: Any, timeout_s: float) -> Document | None:
        """Wait until the version of the document ``key`` differs from ``version``, and return the document.

        ``version=None`` waits until the document exists. After ``timeout_s`` seconds, return the document as it is, or
        None if it does not exist.

        Implementing this method is optional. If a backend offers no way to wake waiting clients, they poll.
        """
        raise NotImplementedError

    def advisory_locks(self, timeout_s: float) -> AdvisoryLocks | None:
        """Return a new connection for advisory locks, or None. This optional method only serves to wake waiters."""
        return None

    def settings(self, timeout_s: float) -> Mapping[str, str]:
        """Return the database's settings that matter for locks, under its own names, for `holdfast doctor`."""
        return {}

    def close(self) -> None:  # noqa: B027
        """Close all connections to the backend. Later calls may open them again."""

    def abandon(self) -> None:  # noqa: B027
        """Forget all connections in a forked child process, without closing those of its parent."""


# -- Finding out what a backend offers
#
# The other optional parts need no function here: their defaults above say that they are missing.


def has_advisory_locks(backend: DocumentStore) -> bool:
    """Return whether a backend has replaced `DocumentStore.advisory_locks`. Calling that would open a connection."""
    return getattr(backend.advisory_locks, "__func__", None) is not DocumentStore.advisory_locks


def supports_asyncio(backend: DocumentStore) -> bool:
    """Return whether a backend has coroutine methods, of which ``read_async`` is the one that it must have."""
    return hasattr(backend, "read_async")


def async_method(backend: DocumentStore, name: str) -> Callable[..., Awaitable[Any]] | None:
    """Return the coroutine method that stands for the method ``name``, or None if the backend has none."""
    return getattr(backend, f"{name}_async", None)
