"""Follows several open transactions as one."""

from typing import Literal

from .interface import Records, Transaction, Waiter


class AllTransactions:
    """Open transactions that must all commit. It is the waiter of each."""

    _waiter: Waiter

    def __init__(self, parts: list[Transaction]) -> None:
        self._parts = parts
        self._uncommitted = len(parts)
        self.waiters = [waiters for part in parts for waiters in part.waiters]

    def add(self, waiter: Waiter) -> Literal["open"]:
        self._waiter = waiter
        for part in self._parts:
            part.add(self)
        return "open"

    @property
    def records(self) -> Records:
        return self._waiter.records

    async def commit(self) -> None:
        self._uncommitted -= 1
        if not self._uncommitted:
            await self._waiter.commit()

    def abort(self) -> None:
        self._waiter.abort()
