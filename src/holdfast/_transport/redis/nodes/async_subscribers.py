"""Receiving Pub/Sub messages from several Redis servers with asyncio."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any, Generic

from ....errors import Unavailable
from ...operations import run_async
from ..connections import SharedRedisConnection, open_connection
from ..target import RedisTarget
from .group import K
from .subscribers import CONNECT_S, PING, NodeSubscription, is_message, pause_s


class AsyncNodeSubscribers(Generic[K]):
    """Receives published messages from several Redis servers, in one task for each server."""

    def __init__(self, targets: Mapping[K, RedisTarget], subscription: NodeSubscription[K]) -> None:
        self._targets, self._subscription = targets, subscription
        self._tasks: dict[K, asyncio.Task[None]] = {}
        self._connections: dict[K, SharedRedisConnection] = {}

    def start(self) -> None:
        for node in list(self._targets):
            if node not in self._tasks:
                self._tasks[node] = asyncio.create_task(self._run(node), name="holdfast-signals")

    async def _run(self, node: K) -> None:
        attempts = 0
        while True:
            error: Exception = Unavailable("the connection was closed")
            try:
                connection = self._connections[node] = await open_connection(self._targets[node], CONNECT_S)
                try:
                    await self._subscribe(node, connection)
                    attempts = 0
                    self._subscription.started(node)
                    await self._watch(connection)
                finally:
                    connection.close()
            except Exception as trouble:
                error = trouble
            self._subscription.interrupted(node, error, attempts)
            await asyncio.sleep(pause_s(attempts))
            attempts += 1

    async def _subscribe(self, node: K, connection: SharedRedisConnection) -> None:
        await run_async(
            self._subscription.subscribe(),
            lambda commands: connection.exchange(b"".join(commands), len(commands), CONNECT_S),
        )

        def receive(reply: Any) -> None:
            if is_message(reply):
                self._subscription.receive(node, reply)

        connection.on_reply = receive

    async def _watch(self, connection: SharedRedisConnection) -> None:
        """Wait until the connection is lost. Raises `Unavailable` if the server stops replying to PING."""
        loop, ping_s = asyncio.get_running_loop(), self._subscription.ping_s
        while not connection.closed:
            await asyncio.wait([connection.lost], timeout=ping_s)
            silent_s = loop.time() - connection.received_at
            if silent_s > 2 * ping_s:
                raise Unavailable(f"Redis at {connection.where} has sent nothing for {silent_s:.1f} s")
            if silent_s > ping_s / 2 and not connection.closed:
                connection.transport.write(PING)

    def cancel(self) -> None:
        """Cancel all tasks, without waiting until they have ended."""
        for task in self._tasks.values():
            task.cancel()

    async def close(self) -> None:
        """Cancel all tasks, and wait until their connections are closed."""
        self.cancel()
        await asyncio.gather(*self._tasks.values(), return_exceptions=True)
        for connection in self._connections.values():
            await connection.lost

    def abandon(self) -> None:
        for connection in self._connections.values():
            if not connection.closed:
                connection.abandon()
