"""The connections for the calls of a process's threads. By default there is only one."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from ..._transport.connection_pool import ConnectionPool, NoFreeConnection
from .connection import PostgresConnection
from .system import System

T = TypeVar("T")

AHEAD_S = 1.0
"""The longest time that a renewal waits for a call that is under way, before it opens a connection of its own."""

UNLOCK_S = 1.0
"""The timeout for releasing a turn lock."""


class PostgresPool(ConnectionPool[PostgresConnection]):
    """A pool in which neither renewals nor signal handlers can be kept waiting."""

    def __init__(self, size: int, connect: Callable[[float], PostgresConnection], server: str, system: System) -> None:
        super().__init__(size, connect, server, now=system.monotonic, new_queue=system.queue)
        self._thread_id = system.thread_id
        self._borrowers: list[int] = []
        self._extra = system.lock()  # only the renewer's threads take it, so no signal handler can wait for it

    def borrow(
        self, work: Callable[[PostgresConnection], T], timeout_s: float, prefer: PostgresConnection | None = None
    ) -> T:
        """Do as `lend` does. A signal handler or finalizer never waits, since the interrupted call cannot end."""
        thread, borrowers = self._thread_id(), self._borrowers
        waits = thread not in borrowers
        try:
            borrowers.append(thread)
            return self.lend(work, timeout_s, waits, prefer=prefer)
        finally:
            borrowers.remove(thread)

    def borrow_first(self, work: Callable[[PostgresConnection], T], timeout_s: float) -> T:
        """Borrow ahead of all calls that wait. If those under way hang, open one more connection for the time being."""
        until = self._now() + timeout_s
        try:
            return self.lend(work, timeout_s, ahead_s=min(AHEAD_S, timeout_s / 4))
        except NoFreeConnection:
            if not self._extra.acquire(timeout=max(0.0, until - self._now())):
                raise
        try:
            return self.lend(work, until - self._now(), waits=False)
        finally:
            self._extra.release()

    def is_idle(self, connection: PostgresConnection) -> bool:
        return connection in list(self._idle)

    def give_back(self, connection: PostgresConnection) -> None:
        try:
            if connection.must_release_turn and connection.is_reusable and not connection.closed:
                connection.exchange([connection.release_turn()], UNLOCK_S)
        finally:
            super().give_back(connection)
