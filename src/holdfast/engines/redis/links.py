"""The link to one Redis server for threads."""

from __future__ import annotations

import functools
import math
import secrets
import threading
from collections.abc import Callable, Generator, Sequence
from operator import methodcaller
from typing import Any, TypeVar

from ..._transport.connection_pool import ConnectionPool
from ..._transport.operations import ParallelOperations, as_operation, run
from ..._transport.redis.connections import RedisConnection
from ..._transport.redis.protocol import (
    CHANNELS,
    MAX_RESENDS,
    MAYBE_REPLACED,
    ErrorReply,
    exception_for,
    following,
    is_unknown_script,
    pack,
    pack_body,
    pack_with_sources,
    to_resend,
)
from ..._transport.redis.target import RedisTarget
from ..._util.clock import monotonic
from ..._util.interruptions import raise_interruption
from ...contract import LISTEN_S, Deliver, Request
from ...errors import HoldfastError, Misuse, Unavailable
from ...model import Turnstile
from ..common.own_thread import in_own_thread
from .signals import RedisSubscriber
from .witness import Query, Replaced, Witness

T = TypeVar("T")

MAX_CONNECTIONS = 64
"""The size of a link's pool. When all are in use, a thread waits. Renewals never wait, and may exceed the limit."""

PEER_CONNECTIONS = 4

MIN_RECONNECT_INTERVAL_S = 0.2
"""The least time between reconnects for refused writes. After a failover, many requests are refused at once."""


class RedisLinkBase:
    """What the links for threads and for asyncio have in common."""

    lifeline = None
    inbox: str
    _witness: Witness | None = None
    # When the connections were last dropped because their server seemed to be no longer the primary.
    _left_at = -math.inf

    def _inbox_channels(self) -> dict[bytes, str]:
        return {f"{CHANNELS}{self.inbox}".encode(): ""}

    def _result(self, request: Request[T], reply: Any) -> T:
        is_replaced = reply.code in MAYBE_REPLACED if type(reply) is ErrorReply else type(reply) is Replaced
        if is_replaced and monotonic() - self._left_at > MIN_RECONNECT_INTERVAL_S:
            self._left_at = monotonic()
            self._leave_server()
        if type(reply) is ErrorReply:
            reply = exception_for(reply.text)
        if isinstance(reply, Exception):
            raise reply
        return request.parse(reply)

    def _results(self, requests: Sequence[Request[T]], replies: Sequence[Any]) -> list[T | Exception]:
        results: list[T | Exception] = []
        for request, reply in zip(requests, replies, strict=True):
            try:
                results.append(self._result(request, reply))
            except HoldfastError as error:
                results.append(error)
        return results

    def _leave_server(self) -> None:
        """Close all connections to a server that is no longer the primary."""
        raise NotImplementedError


class RedisLink(RedisLinkBase):
    """A link that all threads share. ``channel_of`` returns the channel for a turnstile's changes.

    ``peer`` returns the link to another server that the ``witness`` asks. By default, this link opens that itself.
    """

    def __init__(
        self,
        server: RedisTarget,
        channel_of: Callable[[Turnstile], bytes],
        witness: Witness | None = None,
        peer: Callable[[RedisTarget], RedisLink] | None = None,
    ) -> None:
        self._server = server
        self._channel_of = channel_of
        self._witness = witness
        self._shared_peer = peer
        self._start()

    def _start(self) -> None:
        self.inbox = secrets.token_hex(8)
        self._pool = self._new_pool()
        self._nodes: dict[object, RedisLink] = {}  # the links to other servers of the deployment
        self._subscriber: RedisSubscriber | None = None
        self._subscriber_lock = threading.Lock()
        # The server is no longer the primary, so the subscriber must reconnect too.
        self._has_left_server = False
        self._closed = False

    def _new_pool(self) -> ConnectionPool[RedisConnection]:
        return ConnectionPool(MAX_CONNECTIONS, self._connect, f"Redis at {self._server.where}")

    def _connect(self, timeout_s: float) -> RedisConnection:
        connection = self._open_connection(timeout_s)
        if self._has_left_server:
            self._has_left_server = False
            if self._subscriber is not None:
                self._subscriber.reconnect()
        return connection

    def _open_connection(self, timeout_s: float) -> RedisConnection:
        until = monotonic() + timeout_s
        connection = self.reach(timeout_s)
        try:
            if self._witness is not None:
                self._inquire(self._witness.greet(connection.where), until, connection)
        except BaseException:
            connection.close()
            raise
        return connection

    def reach(self, timeout_s: float) -> RedisConnection:
        return RedisConnection(self._server, timeout_s)

    def _inquire(self, queries: Generator[Query, Any, T], until: float, own: RedisConnection | None = None) -> T:
        return run(queries, lambda query: self._answer(query, max(0.001, until - monotonic()) * query.share, own))

    def _answer(self, query: Query, timeout_s: float, own: RedisConnection | None) -> Any:
        if query.server is None:
            assert own is not None
            return _exchange(own, list(query.bodies), timeout_s)
        return (self._shared_peer or self._peer)(query.server).exchange(query.bodies, timeout_s)

    def _peer(self, server: RedisTarget) -> RedisLink:
        if self._closed:
            raise Misuse("this client is closed")
        key = server.where, "password" in server.options
        return self._nodes.get(key) or self._nodes.setdefault(key, _PeerLink(server, self._channel_of))

    def _leave_server(self) -> None:
        self._has_left_server = True
        self._pool.discard_idle()

    def call(self, request: Request[T], timeout_s: float) -> T:
        body = request.body
        if callable(body):
            return request.parse(self._run(body(), timeout_s))
        if self._witness is not None and monotonic() >= self._witness.due_at:
            return self._result(request, self.exchange((body,), timeout_s)[0])
        # Between two checks the witness is not needed: a restart ends every connection, and each new one is greeted.
        is_plain: bool = type(body) is bytes
        payload = body if is_plain else body.ready or body.by_sha()
        reply = self._pool.lend(methodcaller("ask", payload, timeout_s), timeout_s)
        if (type(reply) is bytes or type(reply) is int) and (is_plain or reply != body.refusal):
            return request.parse(reply)
        for _ in range(MAX_RESENDS):
            if is_unknown_script(reply):
                reply = self._pool.lend(methodcaller("ask", body.by_text(), timeout_s), timeout_s)
            if (body := following(body, reply)) is None:
                break
            reply = self._pool.lend(methodcaller("ask", body.by_sha(), timeout_s), timeout_s)
        return self._result(request, reply)

    def call_many(self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        if not any(callable(one.body) for one in requests):
            return self._results(requests, self.exchange([one.body for one in requests], timeout_s, waits=False))
        until = monotonic() + timeout_s
        operations = ParallelOperations(map(as_operation, requests))
        while operations.requests:
            left_s = max(0.001, until - monotonic())
            operations.receive(self.call_many(operations.requests, left_s))
        return operations.results

    def exchange(self, bodies: Sequence[Any], timeout_s: float, *, waits: bool = True) -> list[Any]:
        """Send several commands at once. Return a reply or an exception for each.

        If all pooled connections are in use, wait for one, or with ``waits=False`` open another.
        """
        if not bodies:
            return []

        def exchange(connection: RedisConnection) -> list[Any]:
            if self._witness is None or not self._witness.is_needed(bodies):
                return _exchange(connection, list(bodies), timeout_s)
            queries = self._witness.exchange(bodies, connection.where, timeout_s)
            return self._inquire(queries, monotonic() + timeout_s, connection)

        try:
            return self._pool.lend(exchange, timeout_s, waits)
        except HoldfastError as error:  # `_exchange` returns its errors, so nothing was sent
            raise_interruption(error)
            return [error] * len(bodies)

    def _run(self, operation: Any, timeout_s: float) -> Any:
        until = monotonic() + timeout_s

        def exchange(requests: Sequence[Request[Any]]) -> list[Any]:
            left_s = max(0.001, until - monotonic())
            return self._results(requests, self.exchange([one.body for one in requests], left_s))

        return run(operation, exchange)

    def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float = LISTEN_S) -> bool:
        if self._subscriber is not None:
            self._subscriber.deliver, self._subscriber.resync = deliver, resync
            return False
        return in_own_thread(functools.partial(self._listen, deliver, resync, timeout_s))

    def _listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float) -> bool:
        until = monotonic() + timeout_s
        if not self._subscriber_lock.acquire(timeout=timeout_s):  # another thread is still connecting
            raise Unavailable(
                f"the connection for notifications from Redis at {self._server.where} could not be opened within "
                f"{timeout_s:.1f} s"
            )
        try:
            if self._closed:
                raise Misuse("this client is closed")
            if self._subscriber is not None:
                self._subscriber.deliver, self._subscriber.resync = deliver, resync
                return False
            subscriber = RedisSubscriber(
                self._open_connection, self._server.where, self._inbox_channels(), self._wake, deliver, resync
            )
            subscriber.connect(max(0.001, until - monotonic()))
            self._subscriber = subscriber
            threading.Thread(target=subscriber.run, name="holdfast-redis-signals", daemon=True).start()
            return True
        finally:
            self._subscriber_lock.release()

    def watch(self, turnstile: Turnstile, timeout_s: float = LISTEN_S) -> None:
        if self._subscriber is None:
            raise Misuse("watch() needs listen() first: this client is not receiving notifications yet")
        self._subscriber.add(self._channel_of(turnstile), turnstile.address, timeout_s)

    def unwatch(self, turnstile: Turnstile) -> None:
        if self._subscriber is not None:
            self._subscriber.remove(self._channel_of(turnstile))

    def _wake(self, timeout_s: float) -> None:
        """Wake the subscriber's thread by an empty message to the inbox."""
        self.call(Request("wake", pack("PUBLISH", f"{CHANNELS}{self.inbox}", ""), bool), timeout_s)

    def close(self) -> None:
        self._closed = True
        self._pool.close()
        in_own_thread(self._close_subscriber)
        for node in list(self._nodes.values()):
            node.close()

    def _close_subscriber(self) -> None:
        with self._subscriber_lock:
            if self._subscriber is not None:
                self._subscriber.close()
                self._subscriber = None

    def abandon(self) -> None:
        for connection in self._pool:
            connection.close()
        if self._subscriber is not None and self._subscriber.connection is not None:
            self._subscriber.connection.close()
        for node in list(self._nodes.values()):
            node.abandon()
        self._start()


class _PeerLink(RedisLink):
    """A link that only asks who leads. When a replica fails, all threads of all clients do that at once."""

    def _new_pool(self) -> ConnectionPool[RedisConnection]:
        return ConnectionPool(PEER_CONNECTIONS, self._connect, f"Redis at {self._server.where}")


def _exchange(connection: RedisConnection, bodies: list[Any], timeout_s: float) -> list[Any]:
    replies = connection.exchange(b"".join(map(pack_body, bodies)), len(bodies), timeout_s)
    for _ in range(MAX_RESENDS):
        again = to_resend(bodies, replies)
        if not again or connection.closed:
            break
        payload = pack_with_sources([bodies[i] for i in again])
        for i, reply in zip(again, connection.exchange(payload, len(again), timeout_s), strict=True):
            replies[i] = reply
    return replies
