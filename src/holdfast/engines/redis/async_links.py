"""The link to one Redis server for an event loop."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Sequence
from typing import Any

from ..._transport.redis.connections import SharedRedisConnection, open_connection
from ..._transport.redis.protocol import WaitCommand
from ..._transport.redis.target import RedisTarget
from ..._util.clock import monotonic
from ...contract import LISTEN_S, Deliver
from ...errors import Misuse, Unavailable
from ...model import Turnstile
from ..common.connector import Connector
from .async_calls import AsyncRedisCalls
from .async_signals import AsyncRedisSubscriber


class AsyncRedisLink(AsyncRedisCalls[SharedRedisConnection]):
    """A link with one connection for requests and one for signals, which all tasks share.

    ``channel_of`` returns the channel on which a turnstile's changes are published.
    """

    def __init__(self, server: RedisTarget, channel_of: Callable[[Turnstile], bytes]) -> None:
        super().__init__(monotonic)
        self._server = server
        self._channel_of = channel_of
        self._start()

    def _start(self) -> None:
        self.inbox = secrets.token_hex(8)
        self._connection = None
        self._connector = Connector[SharedRedisConnection]("Redis")
        self._link_for_wait: AsyncRedisLink | None = None
        self._subscriber: AsyncRedisSubscriber | None = None
        self._subscriber_lock = asyncio.Lock()
        # The server is no longer the primary, so the subscriber must reconnect too.
        self._has_left_server = False
        self._closed = False

    async def exchange(self, bodies: Sequence[Any], timeout_s: float) -> list[Any]:
        if not any(type(body) is WaitCommand for body in bodies):
            return await super().exchange(bodies, timeout_s)
        if self._link_for_wait is None:
            # Redis delays all later requests on a connection until WAIT is over, so WAIT gets a connection of its own.
            self._link_for_wait = self._new_link()
        return await self._link_for_wait._exchange(bodies, timeout_s)

    def _new_link(self) -> AsyncRedisLink:
        return AsyncRedisLink(self._server, self._channel_of)

    async def _connect(self, timeout_s: float) -> SharedRedisConnection:
        if self._closed:
            raise Misuse("this client is closed")
        return await self._connector.connect(self._replace_connection, self._server.where, timeout_s)

    async def _replace_connection(self, timeout_s: float) -> SharedRedisConnection:
        self._connection = await self._open_connection(timeout_s)
        if self._has_left_server:
            self._has_left_server = False
            if self._subscriber is not None:
                self._subscriber.reconnect()
        return self._connection

    async def _open_connection(self, timeout_s: float) -> SharedRedisConnection:
        return await open_connection(self._server, timeout_s)

    def _leave_server(self) -> None:
        self._has_left_server = True
        self._close_connections()

    def _close_connections(self) -> None:
        for link in (self, self._link_for_wait):
            if link is not None and link._connection is not None:
                link._connection.close()

    async def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float = LISTEN_S) -> bool:
        if self._subscriber is not None and not self._closed:
            # Every waiter comes here, and the mutex would let only one of them pass in each iteration of the loop.
            self._subscriber.deliver, self._subscriber.resync = deliver, resync
            return False
        try:
            async with asyncio.timeout(timeout_s), self._subscriber_lock:
                if self._closed:
                    raise Misuse("this client is closed")
                if self._subscriber is not None:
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
        self._connector.close()
        if self._subscriber is not None:
            await self._subscriber.close()
            self._subscriber = None
        if self._link_for_wait is not None:
            await self._link_for_wait.close()
        if self._connection is not None:
            self._connection.close()
            await self._connection.lost

    def abandon(self) -> None:
        for connection in (self._connection, self._subscriber.connection if self._subscriber is not None else None):
            if connection is not None and not connection.closed:
                connection.abandon()
        if self._link_for_wait is not None:
            self._link_for_wait.abandon()
        self._start()
