"""Receiving signals from a Redis server in a thread.

In a Redis 7 cluster, a turnstile's changes are published within one shard (SPUBLISH). A subscriber with
``sharded=True`` connects to the node of the channel's hash slot, and reconnects if that slot moves.
"""

from __future__ import annotations

import contextlib
import socket
import threading
from collections.abc import Callable
from typing import Any

from ..._transport.redis.connections import RedisConnection
from ..._transport.redis.protocol import ErrorReply, ReplyParser, pack, parse_signals, reply_or_error
from ..._util.chance import chance
from ..._util.clock import monotonic
from ..._util.messages import get_logger
from ...contract import Deliver
from ...errors import HoldfastError, Unavailable
from ...model import CHANGED, CHECK, Signal

log = get_logger("holdfast.redis")

CONNECT_S = 5.0
"""The timeout for reopening a lost connection."""

PING_S = 5.0
"""After this long without data, a PING is sent. After as long again, the connection is closed."""

REMEMBERED_SIGNALS = 1024


class RedisSubscriber:
    """Receives published messages from one Redis server, in a background thread."""

    def __init__(
        self,
        open_connection: Callable[[float], RedisConnection],
        where: str,
        # By channel, the address of its turnstile, or '' for the inbox.
        channels: dict[bytes, str],
        # Wakes the thread to subscribe to new channels. Only it may, since threads must not share a TLS connection.
        wake: Callable[[float], None],
        deliver: Deliver,
        # Called after each reconnect, because messages may have been missed.
        resync: Callable[[], None],
        sharded: bool = False,
    ) -> None:
        self.deliver = deliver
        self.resync = resync
        self.connection: RedisConnection | None = None
        self._open_connection = open_connection
        self._where = where
        self._wake = wake
        self._prefix = b"S" if sharded else b""
        self._replies = ReplyParser()
        self._channels = channels
        self._requested: set[bytes] = set()
        self._confirmed: set[bytes] = set()
        self._changed = threading.Condition()
        self._closing = threading.Event()

    def connect(self, timeout_s: float = CONNECT_S) -> None:
        """Open a connection, subscribe to all channels, and wait for the server's confirmation."""
        until = monotonic() + timeout_s
        connection = self._open_connection(timeout_s)
        try:
            if self.connection is None:
                (reply,) = connection.exchange(
                    trial_publish(self._prefix, self._channels), 1, max(0.001, until - monotonic())
                )
                self._prefix = prefix_after_trial(self._prefix, reply)
            self.connection, self._replies = connection, ReplyParser()
            with self._changed:
                self._requested, self._confirmed = set(), set()
            self._subscribe()
            while not self._confirmed >= self._requested:
                self._receive(until - monotonic())
        except TimeoutError:
            connection.close()
            why = f"Redis at {connection.where} did not confirm a subscription within {timeout_s:.1f} s"
            raise Unavailable(why) from None
        except OSError as error:
            connection.close()
            raise Unavailable(
                f"the connection for notifications from Redis at {connection.where} broke: {error}"
            ) from error
        except BaseException:
            connection.close()
            raise

    def run(self) -> None:
        """Receive messages until the subscriber is closed. Reconnect whenever the connection is lost."""
        pause_s = 0.02
        while not self._closing.is_set():
            try:
                if self.connection is not None:
                    self._receive_all()
            except Exception as error:
                if not self._closing.is_set():
                    log.info("the connection for notifications from Redis broke, reconnecting: %s", error)
            if self.connection is not None:
                self.connection.close()
            while not self._closing.is_set():
                try:
                    self.connect()
                    pause_s = 0.02
                    self.resync()
                    break
                except HoldfastError as error:
                    log.debug("the connection for notifications from Redis cannot be reopened yet, retrying: %s", error)
                    self._closing.wait(pause_s * chance.uniform(0.5, 1))
                    pause_s = min(2.0, pause_s * 2)
        if self.connection is not None:
            self.connection.close()

    def _receive_all(self) -> None:
        """Receive messages until the connection is lost or closed."""
        pinged = False
        while not self._closing.is_set():
            try:
                self._receive(PING_S)
                pinged = False
            except TimeoutError:
                if pinged:
                    raise
                pinged = True
                self._send(pack("PING"))
            self._subscribe()

    def _receive(self, timeout_s: float) -> None:
        assert self.connection is not None
        self.connection.sock.settimeout(max(0.001, timeout_s))
        data = self.connection.sock.recv(65536)
        if not data:
            raise Unavailable("the server closed the connection")
        for reply in self._replies.feed(data):
            self._handle(reply_or_moved(reply))

    def _handle(self, reply: Any) -> None:
        if isinstance(reply, Exception):
            raise reply
        if reply[0] in (b"message", b"smessage"):
            for signal in parse_signals(reply[2], self._channels.get(reply[1])):
                self.deliver(signal)
        elif reply[0] in (b"subscribe", b"ssubscribe"):
            with self._changed:
                self._confirmed.add(reply[1])
                self._changed.notify_all()
        elif reply[0] == b"sunsubscribe":
            raise Unavailable("the Redis cluster ended a subscription, because its hash slot moved to another node")

    def _subscribe(self) -> None:
        """Subscribe to the channels that were added, and unsubscribe from those that were removed."""
        if self._requested == self._channels.keys():
            return
        with self._changed:
            new, old = self._channels.keys() - self._requested, self._requested - self._channels.keys()
            self._requested = set(self._channels)
            self._confirmed -= old
        if new:
            self._send(pack(self._prefix + b"SUBSCRIBE", *new))
        if old:
            self._send(pack("UNSUBSCRIBE", *old))

    def _send(self, payload: bytes) -> None:
        assert self.connection is not None
        self.connection.sock.sendall(payload)

    def add(self, channel: bytes, address: str, timeout_s: float) -> None:
        """Subscribe to a turnstile's channel. Raises `Unavailable` if the server does not confirm that in time."""
        until = monotonic() + timeout_s
        with self._changed:
            self._channels[channel] = address
        self._wake(timeout_s)
        with self._changed:
            if not self._changed.wait_for(lambda: channel in self._confirmed, until - monotonic()):
                raise Unavailable(f"Redis at {self._where} did not confirm the subscription to changes of {address}")

    def remove(self, channel: bytes) -> None:
        """Let the thread unsubscribe from a channel, within a few seconds."""
        with self._changed:
            self._channels.pop(channel, None)

    def reconnect(self) -> None:
        """Shut the socket down, so that the thread opens a new connection."""
        if self.connection is not None:
            with contextlib.suppress(OSError):
                # `SSLSocket.shutdown` would also discard the TLS state that the reading thread still uses.
                socket.socket.shutdown(self.connection.sock, socket.SHUT_RDWR)

    def close(self) -> None:
        """Close the connection, and end the background thread."""
        self._closing.set()
        self.reconnect()


class Deduplicator:
    """A filter for the duplicate signals that several nodes of a cluster may send."""

    def __init__(self, deliver: Deliver) -> None:
        self._deliver = deliver
        self._delivered: dict[Signal, Signal] = {}

    def __call__(self, signal: Signal) -> None:
        if signal.kind not in (CHANGED, CHECK):
            if self._delivered.setdefault(signal, signal) is not signal:
                return
            if len(self._delivered) > REMEMBERED_SIGNALS:
                for oldest in list(self._delivered)[: REMEMBERED_SIGNALS // 2]:
                    self._delivered.pop(oldest, None)
        self._deliver(signal)


def trial_publish(prefix: bytes, channels: dict[bytes, str]) -> bytes:
    """Encode an empty PUBLISH (SPUBLISH with the ``prefix`` S) that tests the user's permission.

    Send it before subscribing, because a subscribed connection cannot publish.
    """
    return pack(prefix + b"PUBLISH", next(iter(channels)), "")


def prefix_after_trial(prefix: bytes, reply: Any) -> bytes:
    if type(reply) is ErrorReply and prefix and "unknown command" in reply.text:
        return b""  # Redis before 7 has no SPUBLISH, so use plain PUBLISH, which reaches every node
    outcome = reply_or_moved(reply)
    if isinstance(outcome, Exception):
        raise outcome
    return prefix


def reply_or_moved(reply: Any) -> Any:
    """Do the same as `reply_or_error`, but return `Unavailable` for MOVED."""
    if type(reply) is ErrorReply and reply.text.startswith("MOVED"):
        return Unavailable(
            "the hash slot moved to another node of the Redis cluster while subscribing to notifications "
            f"({reply.text}); try again"
        )
    return reply_or_error(reply)
