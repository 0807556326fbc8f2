"""The connections of one client to one Redis server, for all tasks of an event loop."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from ...contract import LISTEN_S, Deliver, Request
from ...errors import HoldfastError, Misuse, Unavailable
from ...model import Turnstile
from ..common.operations import ParallelOperations, as_operation, run_async
from .async_signals import AsyncRedisSubscriber
from .connections import SharedRedisConnection, open_connection
from .links import RedisLinkBase
from .protocol import (
    MAX_RESENDS,
    WaitCommand,
    following,
    is_unknown_script,
    pack_body,
    pack_with_sources,
    to_resend,
)
from .target import RedisTarget

T = TypeVar("T")


class AsyncRedisLink(RedisLinkBase):
    """The connections of one client to one Redis server, shared by all tasks of an event loop."""

    # There is one connection for requests, and one for published messages. `channel_of` returns the Redis channel on
    # which changes of a queue are published.

    def __init__(self, server: RedisTarget, channel_of: Callable[[Turnstile], bytes]) -> None:
        self._server = server
        self._channel_of = channel_of
        self._start()

    def _start(self) -> None:
        self.inbox = secrets.token_hex(8)
        self._connection: SharedRedisConnection | None = None
        self._connecting: asyncio.Task[SharedRedisConnection] | None = None
        self._link_for_wait: AsyncRedisLink | None = None
        self._subscriber: AsyncRedisSubscriber | None = None
        self._subscriber_lock = asyncio.Lock()
        # True if the server has turned out to be no longer the primary. The pub/sub connection must then reconnect,
        # just like the connection for commands.
        self._has_left_server = False
        self._closed = False

    async def call(self, request: Request[T], timeout_s: float) -> T:
        body = request.body
        if callable(body):
            return request.parse(await self._run(body(), timeout_s))
        connection = self._connection
        if connection is None or connection.closed:
            connection = await self._connect(timeout_s)
        reply = await connection.send_now(body if type(body) is bytes else body.ready or body.by_sha(), timeout_s)
        if isinstance(reply, (bytes, int)) and reply != getattr(body, "refusal", None):
            return request.parse(reply)
        return self._result(request, await self._ask_again(connection, body, reply, timeout_s))

    async def _ask_again(self, connection: SharedRedisConnection, body: Any, reply: Any, timeout_s: float) -> Any:
        for _ in range(MAX_RESENDS):
            if is_unknown_script(reply):
                reply = await connection.send(body.by_text(), timeout_s)
            if (other := following(body, reply)) is None:
                break
            body = other
            reply = await connection.send(body.by_sha(), timeout_s)
        return reply

    async def call_many(self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        if not any(callable(one.body) for one in requests):
            return self._results(requests, await self.exchange([one.body for one in requests], timeout_s))
        loop = asyncio.get_running_loop()
        until = loop.time() + timeout_s
        operations = ParallelOperations(map(as_operation, requests))
        while operations.requests:
            operations.receive(await self.call_many(operations.requests, max(0.001, until - loop.time())))
        return operations.results

    async def exchange(self, bodies: Sequence[Any], timeout_s: float) -> list[Any]:
        """Send several requests at once. Return a reply or an exception for each request."""
        if not bodies:
            return []
        if not any(type(body) is WaitCommand for body in bodies):
            return await self._exchange(bodies, timeout_s)
        if self._link_for_wait is None:
            # Redis delays all later requests on a connection until WAIT is over, so WAIT gets a connection of its own.
            self._link_for_wait = self._new_link()
        return await self._link_for_wait._exchange(bodies, timeout_s)

    def _new_link(self) -> AsyncRedisLink:
        return AsyncRedisLink(self._server, self._channel_of)

    async def _exchange(self, bodies: Sequence[Any], timeout_s: float) -> list[Any]:
        connection = self._connection
        if connection is None or connection.closed:
            try:
                connection = await self._connect(timeout_s)
            except HoldfastError as error:
                return [error] * len(bodies)
        replies = await connection.exchange(b"".join(map(pack_body, bodies)), len(bodies), timeout_s)
        bodies = list(bodies)
        for _ in range(MAX_RESENDS):
            again = to_resend(bodies, replies)
            if not again:
                break
            payload = pack_with_sources([bodies[i] for i in again])
            for i, reply in zip(again, await connection.exchange(payload, len(again), timeout_s), strict=True):
                replies[i] = reply
        return replies

    async def _run(self, operation: Any, timeout_s: float) -> Any:
        loop = asyncio.get_running_loop()
        until = loop.time() + timeout_s
        return await run_async(operation, lambda requests: self.call_many(requests, max(0.001, until - loop.time())))

    # The following methods manage the connection that carries requests, as opposed to notifications.

    async def _connect(self, timeout_s: float) -> SharedRedisConnection:
        """Open a new connection for requests."""
        # Tasks that call this at the same time share the connection.
        if self._closed:
            raise Misuse("this client is closed")
        if self._connecting is None:
            self._connecting = asyncio.create_task(self._replace_connection(timeout_s), name="holdfast-redis-connect")
            # Read the task's exception, because asyncio logs exceptions that nobody reads.
            self._connecting.add_done_callback(lambda task: task.cancelled() or task.exception())
        try:
            async with asyncio.timeout(timeout_s):
                return await asyncio.shield(self._connecting)
        except TimeoutError:
            raise Unavailable(f"no connection to Redis at {self._server.where} within {timeout_s:.1f} s") from None

    async def _replace_connection(self, timeout_s: float) -> SharedRedisConnection:
        try:
            self._connection = await self._open_connection(timeout_s)
            if self._has_left_server:
                self._has_left_server = False
                if self._subscriber is not None:
                    self._subscriber.reconnect()
            return self._connection
        finally:
            self._connecting = None

    async def _open_connection(self, timeout_s: float) -> SharedRedisConnection:
        return await open_connection(self._server, timeout_s)

    def _leave_server(self) -> None:
        self._has_left_server = True
        self._close_connections()

    def _close_connections(self) -> None:
        for link in (self, self._link_for_wait):
            if link is not None and link._connection is not None:
                link._connection.close()

    # The following methods subscribe this client to notifications about locks.

    async def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float = LISTEN_S) -> bool:
        try:
            async with asyncio.timeout(timeout_s), self._subscriber_lock:
                if self._closed:
                    raise Misuse("this client is closed")
                if self._subscriber is not None:
                    self._subscriber.deliver, self._subscriber.resync = deliver, resync
                    return False
                subscriber = AsyncRedisSubscriber(
                    self._open_connection, self._server.where, self._inbox_channels(), deliver, resync
                )
                await subscriber.connect(timeout_s)
                subscriber.task = asyncio.create_task(subscriber.run(), name="holdfast-redis-signals")
                self._subscriber = subscriber
                return True
        except TimeoutError:
            why = (
                f"could not connect to Redis at {self._server.where} within {timeout_s:.1f} s to receive lock "
                "notifications"
            )
            raise Unavailable(why) from None

    async def watch(self, turnstile: Turnstile, timeout_s: float = LISTEN_S) -> None:
        if self._subscriber is None:
            raise Misuse("watch() needs listen() first: this client is not receiving notifications yet")
        await self._subscriber.add(self._channel_of(turnstile), turnstile.address, timeout_s)

    async def unwatch(self, turnstile: Turnstile) -> None:
        if self._subscriber is not None:
            self._subscriber.remove(self._channel_of(turnstile))

    async def close(self) -> None:
        self._closed = True
        if self._connecting is not None:
            self._connecting.cancel()
        if self._subscriber is not None:
            await self._subscriber.close()
            self._subscriber = None
        if self._link_for_wait is not None:
            await self._link_for_wait.close()
        if self._connection is not None:
            self._connection.close()
            await self._connection.lost

    def abandon(self) -> None:
        """In a forked child process, drop the connections inherited from the parent. The parent can still use them."""
        for connection in (self._connection, self._subscriber.connection if self._subscriber is not None else None):
            if connection is not None and not connection.closed:
                connection.abandon()
        if self._link_for_wait is not None:
            self._link_for_wait.abandon()
        self._start()
