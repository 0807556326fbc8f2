"""What `once` and the adapter of an ORM know of each other."""

from collections.abc import Hashable
from typing import Literal, Protocol, Self


class Records(Protocol):
    """What one run has recorded."""

    @classmethod
    async def remove(cls, runs: list[Self]) -> None:
        """Remove the records of all the runs that one rollback has undone."""


class Waiter(Protocol):
    """What waits for a transaction. It is told of the end, unless it is collected with its session."""

    @property
    def records(self) -> Records:
        """What to remove if an outer transaction undoes the commit."""
        ...

    async def commit(self) -> None: ...

    def abort(self) -> None:
        """Must not block, since a finalizer may call it. It may be called twice."""


class Transaction(Protocol):
    """The transaction that one call runs in."""

    waiters: list[dict[Hashable, Waiter]]
    """What earlier calls have added, for each database. A savepoint's rollback takes nothing out."""

    def add(self, waiter: Waiter) -> Literal["open", "committed", "rolled back"]:
        """Have ``waiter`` told of the end, unless that has come during the call."""
        ...
