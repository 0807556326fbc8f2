"""A connection to a Redis server that all tasks of an event loop share.

Redis answers in the order of the requests, as `connections` explains. So this connection keeps a place for each request
that was written, even if nobody waits for it any more.
"""

import asyncio
import math
from collections import deque
from collections.abc import Callable
from typing import Any, cast, override

from ..._util import descriptors
from ..._util.contexts import in_empty_context
from ..._util.messages import get_logger
from ..._util.secret_url import hide_variables
from ...errors import HoldfastError, OutcomeUnknown, Unavailable
from ...model import NEVER_S
from ..whole_reads import WholeReads
from . import driver
from .connections import for_unproven, outcome_unknown
from .protocol import ReplyParser
from .reply_order import ReplyOrder
from .target import RedisTarget

log = get_logger("holdfast.redis")

BUSY_FROM = 4
"""With this many unanswered requests, `SharedRedisConnection.send_soon` lets requests share a write."""

SHARED_WRITE = 32
"""How many requests share a write at most, so that the server works while the loop prepares the next ones."""

CLOSE_S = 1.0
"""A shared connection that is being closed is cut off once it has written nothing for this long."""


class SharedRedisConnection(WholeReads):
    """A connection to one Redis server, on which all tasks of an event loop pipeline their requests."""

    def __init__(self, writer: asyncio.StreamWriter, where: str) -> None:
        super().__init__()
        self._loop = asyncio.get_running_loop()
        # Keep the writer alive, because a garbage-collected writer closes the connection.
        self._writer = writer
        self._replies = ReplyParser()
        self._order = ReplyOrder()
        # For each request that is written and unanswered: its future, when it was sent, and when it times out.
        self._waiting: deque[tuple[asyncio.Future[Any], float, float]] = deque()
        # For each request that is not written yet: its payload, its future, and its timeout.
        self._unwritten: list[tuple[bytes, asyncio.Future[Any], float]] = []
        # All requests share one timer, because requests rarely time out.
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = NEVER_S
        self._close_timer: asyncio.TimerHandle | None = None
        self._why_lost = "the server closed the connection"
        self.on_reply: Callable[[Any], None] = self._take_reply
        self.where = where
        self.received_at = self._loop.time()
        self.lost: asyncio.Future[None] = self._loop.create_future()
        self.transport = cast(asyncio.Transport, self._writer.transport)
        self._former_protocol = self.transport.get_protocol()
        self.transport.set_protocol(self)
        if self.transport.is_closing():
            self.connection_lost(None)

    @property
    def closed(self) -> bool:
        return self.lost.done() or self.transport.is_closing()

    def is_idle(self, for_s: float) -> bool:
        """Return whether no request is pending, and nothing has been received for more than ``for_s``."""
        return not self._waiting and self._loop.time() - self.received_at > for_s

    def unsent_bytes(self) -> int:
        return self.transport.get_write_buffer_size()

    @override
    def data_received(self, data: bytes) -> None:
        self.received_at = self._loop.time()
        try:
            if len(self._waiting) == 1 and self._replies.is_idle:  # the usual case has a fast path
                reply = self._replies.read_one(data)
                if reply is not None:
                    self.on_reply(reply)
                    return
            for reply in self._replies.feed(data):
                self.on_reply(reply)
        except HoldfastError as error:
            self.fail(error)

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self._former_protocol.connection_lost(exc)
        if not self.lost.done():
            self.lost.set_result(None)
        for timer in (self._timer, self._close_timer):
            if timer is not None:
                timer.cancel()
        error = outcome_unknown(self.where, exc or self._why_lost)
        reply = for_unproven(self._order.held, error)
        while self._waiting:
            self._resolve_next(reply)

    def _take_reply(self, reply: Any) -> None:
        order = self._order
        for proven in order.proven_by(reply):
            self._resolve_next(proven)
        if order.postponed and not order.is_paused:
            self.transport.write(order.take_postponed())

    def _resolve_next(self, reply: Any) -> None:
        """Pass a reply to the oldest waiting request, because Redis replies in the order of the requests."""
        if self._waiting:
            # A request that was cancelled or has timed out keeps its place, so its late reply goes to no other.
            future = self._waiting.popleft()[0]
            if not future.done():
                future.set_result(reply)

    def send(self, payload: bytes, timeout_s: float = NEVER_S) -> asyncio.Future[Any]:
        """Send ``payload``, one encoded Redis command, and return a future for its reply."""
        future = self._queue(payload, timeout_s)
        self._flush()
        return future

    def send_soon(self, payload: bytes, timeout_s: float) -> asyncio.Future[Any]:
        """Like `send`, but a busy connection writes in the next loop iteration, even if the future is cancelled."""
        future = self._queue(payload, timeout_s)
        if len(self._waiting) < BUSY_FROM or len(self._unwritten) == SHARED_WRITE:
            self._flush()
        elif len(self._unwritten) == 1:  # the first request arranges the write for all that follow
            self._loop.call_soon(self._flush)
        return future

    async def exchange(self, payload: bytes, count: int, timeout_s: float) -> list[Any]:
        """Send several requests at once. Return a reply or an exception for each of them."""
        # The first entry carries the whole payload. The others only keep the places of their replies.
        requests = [(b"" if i else payload, self._loop.create_future(), timeout_s) for i in range(count)]
        self._unwritten += requests  # in one step, or an interruption would leave more replies than futures
        self._flush()
        return [await future for _, future, _ in requests]

    def _queue(self, payload: bytes, timeout_s: float) -> asyncio.Future[Any]:
        future: asyncio.Future[Any] = self._loop.create_future()
        self._unwritten.append((payload, future, timeout_s))
        return future

    def _flush(self) -> None:
        """Write the queued requests. Their timeouts start only now, because the loop may have been blocked."""
        requests, self._unwritten = self._unwritten, []
        if self.closed:
            # No byte of these was written, so their outcome is known.
            error = Unavailable(f"the connection to Redis at {self.where} was lost before the request was sent")
            for _, future, _ in requests:
                if not future.done():
                    future.set_result(error)
        elif requests:
            try:
                now = self._loop.time()
                for _, future, timeout_s in requests:
                    until = now + timeout_s
                    self._waiting.append((future, now, until))
                    if until < self._timer_at:
                        self._set_timer(until)
                task = asyncio.current_task(self._loop)
                commands = b"".join([payload for payload, _, _ in requests])
                self.transport.write(self._order.to_write(commands, len(requests), None if task is None else id(task)))
            except BaseException:
                # After an interruption, a future whose request was not written would get the next request's reply. So
                # the connection ends, and `connection_lost` resolves all futures. It skips those that are listed twice.
                self.transport.abort()
                self._waiting += [(future, 0.0, NEVER_S) for _, future, _ in requests]
                raise

    def _set_timer(self, at: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_at = at
        self._timer = None if at == NEVER_S else self._loop.call_at(at, self._time_out)

    def _time_out(self) -> None:
        """Give an `OutcomeUnknown` error to each pending request that has timed out.

        If the server has sent nothing at all since such a request went out, also close the connection.
        """
        now = self._loop.time()
        silence_error: OutcomeUnknown | None = None
        for future, sent_at, until in self._waiting:
            if until <= now and not future.done():
                error = outcome_unknown(self.where, f"no reply within {until - sent_at:.1f} s")
                future.set_result(error)
                if self.received_at <= sent_at:
                    silence_error = error
        deadlines = [until for future, _, until in self._waiting if not future.done()]
        self._set_timer(min(deadlines, default=NEVER_S))
        if silence_error is not None:
            self.fail(silence_error)

    def fail(self, error: Exception) -> None:
        """Close the connection because of an error. Tasks that wait for a reply get an `OutcomeUnknown` exception."""
        log.info("closing a connection to Redis at %s because of an error: %s", self.where, error)
        self._why_lost = f"the client closed the connection after an error: {error}"
        self.transport.abort()

    def close(self) -> None:
        self._flush()
        if not self.closed:
            if self._order.postponed:
                self.transport.write(self._order.take_postponed())
            self.transport.close()
            self._close_timer = in_empty_context(self._loop.call_later, CLOSE_S, self._cut_off, math.inf)

    def abort(self) -> None:
        """Close the connection without waiting for the server. What the socket does not take at once is dropped."""
        if not self.closed:
            self.close()
            self.transport.abort()

    def _cut_off(self, unsent_before: float) -> None:
        """End a close that hangs. asyncio waits until all is written, and with TLS for the server's farewell too."""
        unsent = self.unsent_bytes()
        if 0 < unsent < unsent_before:
            self._close_timer = self._loop.call_later(CLOSE_S, self._cut_off, unsent)
        else:
            self.transport.abort()

    def abandon(self) -> None:
        """Drop the connection in a forked child. The parent can still use it."""
        if self.closed:
            return
        # Closing the transport would change the selector that the parent shares, or end its TLS session.
        descriptors.point_at_nothing(self.transport.get_extra_info("socket").fileno())
        _abandoned.append(self)


_abandoned: list[SharedRedisConnection] = []
"""Connections of a parent process, kept so that no destructor in the forked child touches the parent's event loop."""


def not_opened_in_time(server: RedisTarget) -> Unavailable:
    return Unavailable(f"no connection to Redis at {server.where}: timed out")


@hide_variables
async def open_connection(server: RedisTarget, timeout_s: float, handshake_s: float = 0.0) -> SharedRedisConnection:
    """Connect to a server. Raises `Unavailable` if it cannot be reached, and `Misuse` if it refuses the login."""
    writer = await driver.open_writer(server, timeout_s, max(timeout_s, handshake_s))
    return SharedRedisConnection(writer, server.where)
