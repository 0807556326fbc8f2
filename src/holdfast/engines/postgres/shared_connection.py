"""A connection that the tasks of an event loop share. Their calls are pipelined on it."""

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from ..._transport.off_loop import off_loop
from ..._util.messages import get_logger
from ...errors import OutcomeUnknown, Unavailable
from .connection import Call, PostgresConnection
from .system import System
from .thread_selector import ThreadSelector

log = get_logger("holdfast.postgres")


class _Sent(NamedTuple):
    """When a call was sent. Unlike a bare time, it tells two calls of the same moment apart, by `is`."""

    at: float


def subject_of(call: Call) -> bytes | None:
    """Return a call's first argument, which names its turnstile or cell."""
    return call[1][0] if call[1] else None


class SharedPostgresConnection:
    """A connection that all tasks share. The result of a cancelled task's call is discarded when it arrives."""

    def __init__(self, connection: PostgresConnection, system: System) -> None:
        self._system = system
        self.connection = connection
        self.loop = asyncio.get_running_loop()
        self._received_at = self.loop.time()
        self.awaited: dict[bytes | None, _Sent] = {}
        """For each subject that a task awaits a reply about, when the latest call for it was sent."""
        self.on_notification: Callable[[Any], None] | None = None
        self.on_end: Callable[[], None] = lambda: None
        self._selector: asyncio.AbstractEventLoop | ThreadSelector = self.loop
        try:
            self._selector.add_reader(connection.fileno, self._receive)
        except NotImplementedError:
            self._selector = ThreadSelector(self.loop)
            self._selector.add_reader(connection.fileno, self._receive)
        self._awaits_writable = False
        self._is_open = True
        self._closing: asyncio.Future[None] | None = None

    @property
    def closed(self) -> bool:
        return self.connection.closed

    @property
    def quiet_s(self) -> float:
        """For how long nothing has arrived."""
        return self.loop.time() - self._received_at

    @property
    def longest_wait_s(self) -> float:
        now = self.loop.time()
        return max((now - sent.at for sent in self.awaited.values()), default=0.0)

    def send_unawaited(self, call: Call) -> None:
        """Send a call whose result does not matter."""
        if self.closed:
            return
        try:
            self.connection.send(call, None, False)
            self._flush()
        except OutcomeUnknown as error:
            self.fail(error)

    async def exchange(self, calls: Sequence[Call], timeout_s: float, begins: bool) -> list[Any]:
        """Pipeline ``calls`` by `PostgresConnection.send`, and return a result or an exception for each."""
        if self.closed:
            lost = Unavailable(f"the connection to PostgreSQL at {self.connection.where} was lost before this call")
            return [lost] * len(calls)
        futures: list[asyncio.Future[Any]] = [self.loop.create_future() for _ in calls]
        try:
            for call, future in zip(calls, futures, strict=True):
                self.connection.send(call, future, begins)
            self._flush()
        except OutcomeUnknown as error:
            self.fail(error, futures)
        except BaseException as error:  # an interruption may have come between a call and the note of who awaits it
            self.fail(self.connection.unknown_outcome(repr(error)))
            raise
        subject = subject_of(calls[0])
        sent = self.awaited[subject] = _Sent(self.loop.time())
        timer = self.loop.call_later(timeout_s, self._expire, futures, sent.at, timeout_s)
        try:
            return [await future for future in futures]
        finally:
            timer.cancel()
            if self.awaited.get(subject) is sent:
                del self.awaited[subject]

    def _flush(self) -> None:
        """Send as much buffered data as the socket accepts now, and the rest later."""
        flushed = self.connection.flush()
        if not flushed and not self._awaits_writable:
            self._selector.add_writer(self.connection.fileno, self._flush_more)
        elif flushed and self._awaits_writable:
            self._selector.remove_writer(self.connection.fileno)
        self._awaits_writable = not flushed

    def _flush_more(self) -> None:
        try:
            self._flush()
        except OutcomeUnknown as error:
            self.fail(error)

    def _receive(self) -> None:
        self._received_at = self.loop.time()
        try:
            for future, result in self.connection.receive():
                if future is not None and not future.done():
                    future.set_result(result)
            if self.connection.closed:
                raise self.connection.unknown_outcome("the server closed the connection")
            self._flush()
            # The flush may have read more, and the socket does not become readable for that again.
            if self.on_notification is not None and self.connection.life == self.connection.target.history.life:
                for notification in iter(self.connection.pg.notifies, None):
                    self.on_notification(notification)
        except OutcomeUnknown as error:
            self.fail(error)
        except BaseException as error:  # an interruption may have come between a result and the removal of its waiter
            self.fail(self.connection.unknown_outcome(repr(error)))
            raise

    def _expire(self, futures: Sequence[asyncio.Future[Any]], sent_at: float, timeout_s: float) -> None:
        unknown = self.connection.unknown_outcome(f"no reply within {timeout_s:.1f} s")
        for future in futures:
            if not future.done():
                future.set_result(unknown)
        self.connection.pipeline.withdraw(futures)  # or they would delay their own retries
        if self._received_at <= sent_at:
            # Nothing has arrived since this request was sent, so the connection may be dead.
            self.fail(unknown)

    def fail(self, error: OutcomeUnknown, unsent: Sequence[asyncio.Future[Any]] = ()) -> None:
        """Close the connection, and give ``error`` to all unanswered calls and to ``unsent``."""
        log.info("the connection to PostgreSQL at %s is closed: %s", self.connection.where, error)
        self.end(error, unsent)

    def end(self, error: OutcomeUnknown, unsent: Sequence[asyncio.Future[Any]] = ()) -> None:
        """Do as `fail` does, without logging it."""
        was_open = self._is_open  # not `closed`, which the connection may have set by itself
        self._is_open = False
        self.connection.closed = True
        for future in [*(self.connection.pipeline.waiters if was_open else ()), *unsent]:
            if future is not None and not future.done():
                future.set_result(error)
        if was_open:
            self._selector.remove_reader(self.connection.fileno)
            self._selector.remove_writer(self.connection.fileno)
            if self.connection.has_calls:  # cancelling them blocks
                self._closing = off_loop(self.connection.close, self._system.thread, self.loop)
            else:
                self.connection.close()
            self.on_end()

    async def close(self) -> None:
        """Close the connection, and wait until its unanswered calls have been cancelled."""
        if self.loop.is_closed():
            self.connection.close()
            return
        self.end(self.connection.unknown_outcome("the connection was closed"))
        if self._closing is not None:
            await asyncio.shield(self._closing)
