"""The one connection for calls that all tasks of an event loop share. Their calls are pipelined on it."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any

from ...errors import OutcomeUnknown, Unavailable
from ...messages import get_logger
from .connection import Call, PostgresConnection

log = get_logger("holdfast.postgres")


class SharedPostgresConnection:
    """A connection to a PostgreSQL server, shared by all tasks of an event loop."""

    # If a task is cancelled while it waits for the result of its query, that result is discarded when it arrives. The
    # other tasks on the connection are not affected.

    def __init__(self, connection: PostgresConnection) -> None:
        self.connection = connection
        self._received_at = 0.0
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(connection.fileno, self._receive)
        self._awaits_writable = False

    @property
    def closed(self) -> bool:
        return self.connection.closed

    async def exchange(self, calls: Sequence[Call], timeout_s: float, begins: bool) -> list[Any]:
        """Send several SQL calls in one pipeline, and return a list of their results.

        If a result does not arrive within ``timeout_s`` seconds, the list has an exception object in its place. If
        ``begins`` is true, each call is wrapped in an explicit READ COMMITTED transaction.
        """
        if self.closed:
            lost = Unavailable(f"the connection to PostgreSQL at {self.connection.where} was lost before this call")
            return [lost] * len(calls)
        futures: list[asyncio.Future[Any]] = [self._loop.create_future() for _ in calls]
        try:
            for call, future in zip(calls, futures, strict=True):
                self.connection.send(call, future, begins)
            self._flush()
        except OutcomeUnknown as error:
            self._fail(error, futures)
        timer = self._loop.call_later(timeout_s, self._expire, futures, self._loop.time(), timeout_s)
        try:
            return [await future for future in futures]
        finally:
            timer.cancel()

    def _flush(self) -> None:
        """Send as much buffered data as the socket accepts now, and the rest later."""
        flushed = self.connection.flush()
        if not flushed and not self._awaits_writable:
            self._loop.add_writer(self.connection.fileno, self._flush_more)
        elif flushed and self._awaits_writable:
            self._loop.remove_writer(self.connection.fileno)
        self._awaits_writable = not flushed

    def _flush_more(self) -> None:
        try:
            self._flush()
        except OutcomeUnknown as error:
            self._fail(error)

    def _receive(self) -> None:
        self._received_at = self._loop.time()
        try:
            for future, result in self.connection.receive():
                if future is not None and not future.done():
                    future.set_result(result)
            if self.connection.closed:
                raise self.connection.unknown_outcome("the server closed the connection")
            self._flush()
        except OutcomeUnknown as error:
            self._fail(error)

    def _expire(self, futures: Sequence[asyncio.Future[Any]], sent_at: float, timeout_s: float) -> None:
        """Time out the PostgreSQL queries in ``futures`` that have no result yet, by giving them an
        `OutcomeUnknown` error as their result.
        """
        unknown = self.connection.unknown_outcome(f"no reply within {timeout_s:.1f} s")
        for future in futures:
            if not future.done():
                future.set_result(unknown)
        if self._received_at <= sent_at:
            # Nothing has arrived since this request was sent, so the connection may be dead.
            self._fail(unknown)

    def _fail(self, error: OutcomeUnknown, unsent: Sequence[asyncio.Future[Any]] = ()) -> None:
        """Close the connection because of ``error``, and pass that error to every task that is waiting for a result.

        ``unsent`` holds the futures of calls that have not been sent yet. They get the error, too.
        """
        log.info("the connection to PostgreSQL at %s is closed: %s", self.connection.where, error)
        self.close()
        futures = [*self.connection.waiters, *unsent]
        self.connection.waiters.clear()
        for future in futures:
            if future is not None and not future.done():
                future.set_result(error)

    def close(self) -> None:
        self.connection.closed = True
        if not self._loop.is_closed():
            self._loop.remove_reader(self.connection.fileno)
            self._loop.remove_writer(self.connection.fileno)
        self.connection.close()
