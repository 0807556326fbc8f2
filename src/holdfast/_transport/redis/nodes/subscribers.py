"""Receiving Pub/Sub messages from several Redis servers in threads."""

from __future__ import annotations

import contextlib
import logging
import socket
import threading
from collections.abc import Generator, Mapping, Sequence
from typing import Any, Generic

from ...._util.chance import chance
from ...._util.messages import get_logger
from ....errors import Unavailable
from ...operations import run
from ..connections import RedisConnection
from ..protocol import pack
from ..target import RedisTarget
from .group import K

CONNECT_S = 5.0
"""How long connecting and subscribing may take."""

FIRST_PAUSE_S, LONGEST_PAUSE_S = 0.02, 1.0
"""The pause between attempts to connect doubles after each failure."""

PING = pack("PING")


class NodeSubscription(Generic[K]):
    """A subscription on several Redis servers. Its methods are called from the thread or task of each server."""

    log = get_logger("holdfast.redis")
    ping_s = 5.0
    """After this long without data, a PING is sent. After as long again, the connection is closed."""

    def subscribe(self) -> Generator[Sequence[bytes], list[Any], None]:
        """Yield the commands that subscribe, and check their replies."""
        raise NotImplementedError

    def started(self, node: K) -> None:
        """Called once a node has confirmed the subscription."""
        raise NotImplementedError

    def stopped(self, node: K, error: Exception) -> None:
        """Called when a node's connection is lost or cannot be opened."""
        raise NotImplementedError

    def interrupted(self, node: K, error: Exception, attempts: int) -> None:
        """Log the error, and call `stopped`. ``attempts`` counts the reconnects so far."""
        level = logging.DEBUG if attempts else logging.INFO
        self.log.log(level, "receiving messages from node %s was interrupted: %s", node, error)
        self.stopped(node, error)

    def receive(self, node: K, message: Any) -> None:
        """Process a published message: ``[b"message", channel, text]``."""
        raise NotImplementedError


def pause_s(attempts: int) -> float:
    return min(LONGEST_PAUSE_S, FIRST_PAUSE_S * 2.0 ** min(attempts, 10)) * chance.uniform(0.5, 1)


def is_message(reply: Any) -> bool:
    """Return whether ``reply`` is a published message, rather than a confirmation or the answer to a PING."""
    return isinstance(reply, list) and reply[:1] == [b"message"]


class _SubscribedConnection(RedisConnection):
    def subscribe(self, subscription: NodeSubscription[K]) -> None:
        run(subscription.subscribe(), lambda commands: self.exchange(b"".join(commands), len(commands), CONNECT_S))

    def read(self, subscription: NodeSubscription[K], node: K) -> None:
        """Pass on messages until the connection is lost, and then raise OSError or `Unavailable`."""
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
                # `SSLSocket.shutdown` would also discard the TLS state that the reading thread still uses.
                socket.socket.shutdown(connection.sock, socket.SHUT_RDWR)

    def abandon(self) -> None:
        for connection in self._connections.values():
            connection.close()
