"""Advisory locks whose requests also read and write the queue, so that a hand-over takes fewer round trips."""

from abc import abstractmethod
from typing import Any, NamedTuple

from .store import AdvisoryLocks, Document, DocumentStore


class Conflict(NamedTuple):
    """The reply to a write that was refused, with the document as the same request has read it afterwards."""

    found: Document


class HandOverLocks(AdvisoryLocks):
    """A connection for advisory locks that can stand in for a backend's `read` and `write`."""

    @abstractmethod
    def stands_in_for(self, backend: DocumentStore) -> bool:
        """Return whether this connection reaches the same documents as ``backend`` does now. This does no I/O."""

    @abstractmethod
    def wait_and_read(self, mine: str, ahead: str, key: str, timeout_s: float) -> Document | None:
        """Do `wait`, and then read the document ``key``. Return None if only the backend can tell what it is."""

    @abstractmethod
    def read(self, key: str, timeout_s: float) -> Document | None:
        """Do what `DocumentStore.read` does."""

    @abstractmethod
    def write(self, key: str, text: str, version: Any, timeout_s: float) -> Any:
        """Do what `DocumentStore.write` does with a ``version`` that is not None."""

    @abstractmethod
    def write_and_release(self, key: str, text: str, version: Any, timeout_s: float) -> Any:
        """Do `write`, and `release` if that succeeds. A refused write may return a `Conflict` instead of None."""
