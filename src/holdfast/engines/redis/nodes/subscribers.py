"""Receiving Pub/Sub messages from several Redis servers.

Each server gets its own connection, and a background thread that reads from that connection.
"""

from __future__ import annotations

import contextlib
import logging
import socket
import threading
from collections.abc import Generator, Mapping, Sequence
from typing import Any, Generic

from ....chance import chance
from ....errors import Unavailable
from ....messages import get_logger
from ...common.operations import run
from ..connections import RedisConnection
from ..protocol import pack
from ..target import RedisTarget
from .group import K

CONNECT_S = 5.0
"""How long connecting and subscribing may take."""

FIRST_PAUSE_S, LONGEST_PAUSE_S = 0.02, 1.0
"""The first and the longest pause, in seconds, between attempts to connect. The pause doubles after each failure."""

PING = pack("PING")


class NodeSubscription(Generic[K]):
    """A subscription to messages that several Redis servers publish."""

    # Subclasses say which channels to subscribe to, and process the messages. All methods of this class are called from
    # the background thread or task that reads a server's connection.

    log = get_logger("holdfast.redis")
    ping_s = 5.0
    """After this many seconds without data from a Redis server, the client sends a PING. It waits the same time for an
    answer, and then closes the connection.
    """

    def subscribe(self) -> Generator[Sequence[bytes], list[Any], None]:
        """Subscribe to the Redis channels."""
        raise NotImplementedError

    def started(self, node: K) -> None:
        """Handle the start of a pub/sub subscription. This is called once the Redis server ``node`` has confirmed it,
        and subclasses must implement it.
        """
        raise NotImplementedError

    def stopped(self, node: K, error: Exception) -> None:
        """Handle the loss of the pub/sub connection to the Redis server ``node``, or a failure to open it.
        Subclasses must implement this.
        """
        raise NotImplementedError

    def interrupted(self, node: K, error: Exception, attempts: int) -> None:
        """Log that ``error`` broke the Pub/Sub connection to the server ``node``. Then let the subclass handle the
        loss in its method `stopped`.

        ``attempts`` counts the reconnects tried so far. The first failure is logged at info level, and
        later ones at debug level.
        """
        level = logging.DEBUG if attempts else logging.INFO
        self.log.log(level, "receiving messages from node %s was interrupted: %s", node, error)
        self.stopped(node, error)

    def receive(self, node: K, message: Any) -> None:
        """Process a message that a Redis server has published."""
        # `message` is a list: `b"message"`, the name of the channel, and the text.
        raise NotImplementedError


def pause_s(attempts: int) -> float:
    """Return how many seconds to wait before the next attempt to connect."""
    return min(LONGEST_PAUSE_S, FIRST_PAUSE_S * 2.0 ** min(attempts, 10)) * chance.uniform(0.5, 1)


def is_message(reply: Any) -> bool:
    """Return whether ``reply``, received on a Redis pub/sub connection, is a message that
    was published to a channel.
    """
    # Other replies confirm a subscription or answer a PING.
    return isinstance(reply, list) and reply[:1] == [b"message"]


class _SubscribedConnection(RedisConnection):
    """A connection to one Redis server for receiving published messages."""

    def subscribe(self, subscription: NodeSubscription[K]) -> None:
        run(subscription.subscribe(), lambda commands: self.exchange(b"".join(commands), len(commands), CONNECT_S))

    def read(self, subscription: NodeSubscription[K], node: K) -> None:
        """Read published messages from the Redis server ``node``, and pass each one to ``subscription``,
        until the connection is lost.
        """
        # A lost connection raises OSError, or `Unavailable` if the server does not answer a PING.
        is_pinged = False
        self.sock.settimeout(subscription.ping_s)
        while True:
            try:
                data = self.sock.recv(65536)
            except TimeoutError:
                if is_pinged:
                    raise Unavailable(
                        f"Redis at {self.where} has sent nothing for {2 * subscription.ping_s} s"
                    ) from None
                self.sock.sendall(PING)
                is_pinged = True
                continue
            if not data:
                raise Unavailable(f"Redis at {self.where} closed the connection")
            is_pinged = False
            for reply in self._replies.feed(data):
                if is_message(reply):
                    subscription.receive(node, reply)


class NodeSubscribers(Generic[K]):
    """Receives published messages from several Redis servers, in one thread for each server."""

    def __init__(self, targets: Mapping[K, RedisTarget], subscription: NodeSubscription[K]) -> None:
        self.threads: dict[K, threading.Thread] = {}
        self._targets, self._subscription = targets, subscription
        self._connections: dict[K, _SubscribedConnection] = {}
        self._closing = threading.Event()

    def start(self) -> None:
        """Make sure that each Redis server has a thread that receives its pub/sub messages."""
        for node in list(self._targets):
            if node not in self.threads:
                thread = threading.Thread(target=self._run, args=(node,), name="holdfast-signals", daemon=True)
                self.threads[node] = thread
                thread.start()

    def _run(self, node: K) -> None:
        attempts = 0
        while not self._closing.is_set():
            error: Exception = Unavailable("the connection was closed")
            try:
                connection = self._connections[node] = _SubscribedConnection(self._targets[node], CONNECT_S)
                try:
                    connection.subscribe(self._subscription)
                    attempts = 0
                    if not self._closing.is_set():
                        self._subscription.started(node)
                        connection.read(self._subscription, node)
                finally:
                    connection.close()
            except Exception as trouble:
                error = trouble
            if not self._closing.is_set():
                self._subscription.interrupted(node, error, attempts)
                self._closing.wait(pause_s(attempts))
                attempts += 1

    def close(self) -> None:
        """Tell all threads to end, without waiting until they have."""
        self._closing.set()
        for connection in list(self._connections.values()):
            with contextlib.suppress(OSError):
                # Call the base class's `shutdown`, because `SSLSocket.shutdown` would also discard the TLS state that
                # the reading thread is still using.
                socket.socket.shutdown(connection.sock, socket.SHUT_RDWR)

    def abandon(self) -> None:
        """In a forked child process, drop the connections inherited from the parent. The parent can still use them."""
        for connection in self._connections.values():
            connection.close()
