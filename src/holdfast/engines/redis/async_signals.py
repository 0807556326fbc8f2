"""Receiving signals from a Redis server with asyncio. signals.py explains the design."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from ..._transport.redis.connections import SharedRedisConnection
from ..._transport.redis.protocol import ErrorReply, pack, parse_signals
from ..._util.chance import chance
from ..._util.messages import get_logger
from ...contract import Deliver
from ...errors import HoldfastError, Unavailable
from .signals import CONNECT_S, PING_S, prefix_after_trial, reply_or_moved, trial_publish

log = get_logger("holdfast.redis")


class AsyncRedisSubscriber:
    """Receives published messages from one Redis server, in a background task."""

    def __init__(
        self,
        open_connection: Callable[[float], Awaitable[SharedRedisConnection]],
        where: str,
        # By channel, the address of its turnstile, or '' for the inbox.
        channels: dict[bytes, str],
        deliver: Deliver,
        # Called after each reconnect, because messages may have been missed.
        resync: Callable[[], None],
        sharded: bool = False,
    ) -> None:
        self.deliver = deliver
        self.resync = resync
        self.connection: SharedRedisConnection | None = None
        self.task: asyncio.Task[None] | None = None
        self._open_connection = open_connection
        self._where = where
        self._prefix = b"S" if sharded else b""
        self._channels = channels
        self._confirmed: dict[bytes, asyncio.Event] = {}
        self._refusal: Exception | None = None

    async def connect(self, timeout_s: float = CONNECT_S) -> None:
        """Open a connection, subscribe to all channels, and wait for the server's confirmation."""
        connection = await self._open_connection(timeout_s)
        try:
            if self.connection is None:
                (reply,) = await connection.exchange(trial_publish(self._prefix, self._channels), 1, timeout_s)
                self._prefix = prefix_after_trial(self._prefix, reply)
            connection.on_reply = self._handle
            self.connection, self._refusal = connection, None
            for channel in self._channels:
                self._confirmed.setdefault(channel, asyncio.Event()).clear()
            connection.transport.write(pack(self._prefix + b"SUBSCRIBE", *self._channels))
            all_confirmed: asyncio.Future[Any] = asyncio.gather(*(event.wait() for event in self._confirmed.values()))
            try:
                await asyncio.wait([all_confirmed, connection.lost], timeout=timeout_s, return_when="FIRST_COMPLETED")
                if not all_confirmed.done():
                    raise self._refusal or Unavailable(f"Redis at {connection.where} did not confirm a subscription")
            finally:
                all_confirmed.cancel()
        except BaseException:
            connection.close()
            raise

    async def run(self) -> None:
        """Receive messages until the task is cancelled. Reconnect whenever the connection is lost."""
        pause_s = 0.02
        while True:
            await self._wait_until_lost()
            while True:
                try:
                    await self.connect()
                    pause_s = 0.02
                    self.resync()
                    break
                except HoldfastError as error:
                    log.debug("could not reconnect to Redis for notifications, will try again: %s", error)
                    await asyncio.sleep(pause_s * chance.uniform(0.5, 1))
                    pause_s = min(2.0, pause_s * 2)

    async def _wait_until_lost(self) -> None:
        """Wait until the connection is lost. Close it if the server stops replying to PING."""
        connection, loop = self.connection, asyncio.get_running_loop()
        if connection is None:
            return
        pinged_at = 0.0
        while not connection.closed:
            await asyncio.wait({connection.lost}, timeout=PING_S)
            received_at = connection.received_at
            if pinged_at > received_at:
                connection.fail(Unavailable(f"no reply to PING within {PING_S} s"))
                break
            if loop.time() - received_at >= PING_S and not connection.closed:
                pinged_at = loop.time()
                connection.transport.write(pack("PING"))
        connection.close()

    def _handle(self, reply: Any) -> None:
        if type(reply) is ErrorReply:
            self._refusal = reply_or_moved(reply)
            raise reply_or_moved(reply)
        if reply[0] in (b"message", b"smessage"):
            for signal in parse_signals(reply[2], self._channels.get(reply[1])):
                self.deliver(signal)
        elif reply[0] in (b"subscribe", b"ssubscribe") and reply[1] in self._confirmed:
            self._confirmed[reply[1]].set()
        elif reply[0] == b"sunsubscribe":
            raise Unavailable(
                "Redis ended this client's subscription, because the channel's hash slot moved to another node "
                "of the cluster"
            )

    async def add(self, channel: bytes, address: str, timeout_s: float) -> None:
        """Subscribe to a turnstile's channel. Raises `Unavailable` if the server does not confirm that in time."""
        self._channels[channel] = address
        confirmed = self._confirmed.setdefault(channel, asyncio.Event())
        if self.connection is not None and not confirmed.is_set():
            self.connection.transport.write(pack("SUBSCRIBE", channel))
        try:
            async with asyncio.timeout(timeout_s):
                await confirmed.wait()
        except TimeoutError:
            why = f"Redis at {self._where} did not confirm the subscription to changes of {address}"
            raise Unavailable(why) from None

    def remove(self, channel: bytes) -> None:
        self._confirmed.pop(channel, None)
        if self._channels.pop(channel, None) is not None and self.connection is not None:
            self.connection.transport.write(pack("UNSUBSCRIBE", channel))

    def reconnect(self) -> None:
        """Close the connection, so that the background task opens a new one."""
        if self.connection is not None:
            self.connection.close()

    async def close(self) -> None:
        if self.task is not None:
            self.task.cancel()
            await asyncio.wait({self.task})
        if self.connection is not None:
            self.connection.close()
            await self.connection.lost
