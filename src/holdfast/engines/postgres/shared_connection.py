"""The one connection for calls that all tasks of an event loop share. Their calls are pipelined on it."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence
from typing import Any

from ..._util.messages import get_logger
from ...errors import OutcomeUnknown, Unavailable
from .connection import Call, PostgresConnection

log = get_logger("holdfast.postgres")


class SharedPostgresConnection:
    """A connection that all tasks share. The result of a cancelled task's call is discarded when it arrives."""

    def __init__(self, connection: PostgresConnection) -> None:
        self.connection = connection
        self._received_at = 0.0
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(connection.fileno, self._receive)
        self._awaits_writable = False
        self._is_open = True
        self._closing: asyncio.Future[None] | None = None

    @property
    def closed(self) -> bool:
        return self.connection.closed

    async def exchange(self, calls: Sequence[Call], timeout_s: float, begins: bool) -> list[Any]:
        """Pipeline ``calls`` by `PostgresConnection.send`, and return a result or an exception for each."""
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
        except BaseException as error:  # an interruption may have come between a call and the note of who awaits it
            self._fail(self.connection.unknown_outcome(repr(error)))
            raise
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
        except BaseException as error:  # an interruption may have come between a result and the removal of its waiter
            self._fail(self.connection.unknown_outcome(repr(error)))
            raise

    def _expire(self, futures: Sequence[asyncio.Future[Any]], sent_at: float, timeout_s: float) -> None:
        unknown = self.connection.unknown_outcome(f"no reply within {timeout_s:.1f} s")
        for future in futures:
            if not future.done():
                future.set_result(unknown)
        if self._received_at <= sent_at:
            # Nothing has arrived since this request was sent, so the connection may be dead.
            self._fail(unknown)

    def _fail(self, error: OutcomeUnknown, unsent: Sequence[asyncio.Future[Any]] = ()) -> None:
        """Close the connection, and give ``error`` to all unanswered calls and to ``unsent``."""
        log.info("the connection to PostgreSQL at %s is closed: %s", self.connection.where, error)
        self._end(error, unsent)

    def _end(self, error: OutcomeUnknown, unsent: Sequence[asyncio.Future[Any]] = ()) -> None:
        was_open, self._is_open, self.connection.closed = self._is_open, False, True
        for future in [*(self.connection.waiters if was_open else ()), *unsent]:
            if future is not None and not future.done():
                future.set_result(error)
        if was_open:
            self._loop.remove_reader(self.connection.fileno)
            self._loop.remove_writer(self.connection.fileno)
            if self.connection.has_calls:  # cancelling them blocks
                with contextlib.suppress(RuntimeError):  # the loop's threads have been shut down
                    self._closing = self._loop.run_in_executor(None, self.connection.close)
            if self._closing is None:
                self.connection.close()

    async def close(self) -> None:
        """Close the connection, and wait until its unanswered calls have been cancelled."""
        if self._loop.is_closed():
            self.connection.close()
            return
        self._end(self.connection.unknown_outcome("the connection was closed"))
        if self._closing is not None:
            await asyncio.shield(self._closing)
