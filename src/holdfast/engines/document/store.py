"""What a store has to do so that holdfast can keep its locks there: read, write, delete and list small documents.

The one demand: a write or a deletion happens only if the document did not change meanwhile (compare and swap). Nearly
every database and object store can do that. To add one, write a subclass of `DocumentStore` with four methods, and give
an instance to `holdfast.connect`. The guide is docs/stores.md, and `holdfast.testing.contract` has the tests that every
store must pass.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from ...contract import Scope
from ...errors import Unavailable
from ..common.facts import ServerAccess


class Document(NamedTuple):
    """The text of a document in the store, and its version.

    The version is whatever the store compares: a number, an ETag, or a hash of the text. Holdfast only hands it back.
    """

    text: str
    version: Any


class Throttled(Unavailable):
    """Raised if the store refused a request because there were too many. Nothing was changed.

    Holdfast sends the request again after ``pause_s`` seconds.
    """

    def __init__(self, message: str = "the store is throttling this client", pause_s: float = 1.0) -> None:
        super().__init__(message)
        self.pause_s = pause_s


class DocumentWatch(ABC):
    """A subscription through which a document store reports changes of its documents to a client.

    The methods do not block, and any thread may call them.
    """

    @abstractmethod
    def follow(self, key: str) -> None:
        """Start reporting changes of the document ``key``, beginning with its current content.

        After a reconnect, an implementation must report the current content again. It may report outdated content, too.
        """

    @abstractmethod
    def unfollow(self, key: str) -> None:
        """Stop reporting changes to the document ``key``. Changes that are already on their
        way may still be reported.
        """

    @abstractmethod
    def close(self) -> None:
        """Close the watch, so that no more changes to documents are reported."""


class AdvisoryLocks(ABC):
    """A connection to a database that can hold advisory locks. They are released when the connection ends.

    One thread at a time calls the methods. They raise the same errors as those of `DocumentStore`.
    """

    @abstractmethod
    def wait(self, mine: str, ahead: str, timeout_s: float) -> None:
        """Acquire the advisory lock ``mine``, and wait until no other connection holds the advisory lock ``ahead``.

        Stop waiting after ``timeout_s`` seconds.
        """

    @abstractmethod
    def release(self, timeout_s: float) -> None:
        """Release all advisory locks of this connection."""

    @abstractmethod
    def close(self) -> None:
        """Close the connection."""


class DocumentStore(ABC):
    """A store for small documents with unique keys and conditional writes (compare and swap).

    Several threads may call the methods at the same time. ``timeout_s`` is how many seconds a call may take. A key has
    1 to 120 lower-case letters, digits, dots and hyphens, and begins and ends with a letter or digit. A text is ASCII.

    The asyncio API calls the methods in threads. If your client library knows asyncio, add coroutine methods
    ``read_async``, ``write_async`` and ``delete_async`` with the same arguments, and it awaits these.

    Errors: raise `holdfast.Unavailable` if the request was certainly not executed, and `Throttled` if the store wants a
    pause. Let connection errors and timeouts of your client library pass if they are subclasses of `OSError`, and raise
    `holdfast.OutcomeUnknown` in place of others. Holdfast then reads the document again, to see whether it was written.
    """

    name: str = "document"
    """The name of the kind of store, for messages, such as ``mysql``."""
    scope: Scope = "fleet"
    """Who can share the store: the threads of one "process", the processes of one "machine", or a "fleet" of them."""
    most_bytes: int = 1_000_000
    """How long the text of a document may be."""
    write_every_s: float = 0.0
    """How many seconds must pass between two writes of one document. Some object stores allow one write a second."""

    is_reentrant: bool = False
    """Whether a signal handler may call the methods while it interrupts one of them. Few client libraries allow that.

    Otherwise holdfast calls them in a thread of their own, in place of the main thread."""

    access: ServerAccess | None = None
    """The store's hosts, and how secure the connection is, for `holdfast doctor`. None if there is no network."""

    @property
    def where(self) -> str:
        """The address of the store without passwords, for messages."""
        return self.name

    @property
    def identity(self) -> str:
        """A string that identifies where the documents are stored, such as a server address and a table name.

        It contains no passwords, and is the same for all clients that use the same documents.
        """
        return f"{self.name}:{id(self):x}"

    @abstractmethod
    def read(self, key: str, timeout_s: float) -> Document | None:
        """Return the newest state of a document, or None if it does not exist.

        An outdated copy from a cache or replica is not enough.
        """

    @abstractmethod
    def write(self, key: str, text: str, version: Any, timeout_s: float) -> Any:
        """Store ``text`` as the document ``key`` if its current version is still ``version``,
        and return the new version.

        If the version has changed, store nothing and return None. With ``version=None``, create the
        document, but only if it does not exist yet. holdfast never writes the same text twice, so a hash of
        the text can serve as the version.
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
        """Return the current time on the store's own clock, in seconds since 1970, or None if the store has no clock.

        Implementing this method is optional. With it, the lock of a dead client is free as soon as its lease
        expires. Without it, another client first has to see the lease go unrenewed for its full length. The clock
        must be the same for all clients.
        """
        return None

    def watch(self, report: Callable[[str, Document | None], None]) -> DocumentWatch | None:
        """Return a new object that watches documents for changes, or None if the store cannot report changes.

        Implementing this method is optional, and an alternative to implementing `wait`. From its own thread, the watch
        calls ``report`` with a document's key and its new state, which is None if it was deleted. With a watch, clients
        hardly need to poll, and quickly notice that a lock's holder has died.
        """
        return None

    waits: bool = False
    """Whether `wait` works. Otherwise holdfast reads a document again from time to time."""

    def wait(self, key: str, version: Any, timeout_s: float) -> Document | None:
        """Wait until the version of the document ``key`` differs from ``version``, and return the document.

        Subclasses need not implement this method. ``version=None`` waits until the document exists. After ``timeout_s``
        seconds, return the document as it is, or None if it does not exist.
        """
        raise NotImplementedError

    def advisory_locks(self, timeout_s: float) -> AdvisoryLocks | None:
        """Return a new database connection for advisory locks, or None if the store has no such locks.

        Implementing this is optional, and an alternative to implementing `wait`. SQL databases have advisory locks, for
        example MySQL's GET_LOCK. holdfast uses them to wake waiting clients: each one holds an advisory lock under its
        own name, and blocks on that of the client ahead of it in the queue.
        """
        return None

    def settings(self, timeout_s: float) -> Mapping[str, str]:
        """Return the database's configuration settings that matter for locks, under the names that the database uses.

        Implementing this method is optional. `holdfast doctor` prints the settings, and checks those for which
        ``doctor/document.py`` has a rule.
        """
        return {}

    def close(self) -> None:  # noqa: B027
        """Close all connections to the store. Later calls may open them again."""

    def abandon(self) -> None:  # noqa: B027
        """Forget all connections in a forked child process, without closing those of its parent."""
