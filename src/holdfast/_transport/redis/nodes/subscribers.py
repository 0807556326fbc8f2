"""Receiving Pub/Sub messages from Redis servers, in a thread for each server."""

import contextlib
import logging
import threading
from collections.abc import Callable, Generator, Mapping, Sequence
from functools import partial
from typing import Any

from ...._util.chance import chance
from ...._util.clock import monotonic, timeout_until
from ...._util.contexts import BackgroundThread
from ...._util.messages import get_logger
from ...._util.pauses import GrowingPause
from ...._util.shortages import NoThread
from ...._util.thread_queue import ThreadQueue
from ....errors import Unavailable
from ...green_sockets import shut_down
from ...operations import run
from ..connections import RedisConnection
from ..protocol import pack
from ..target import RedisTarget

CONNECT_S = 5.0
"""How long connecting and subscribing may take."""

FIRST_PAUSE_S = 0.02
"""The pause between attempts to connect doubles after each failure."""

PING = pack("PING")


class NodeSubscription[K: int | str]:
    """What to ask of Redis servers, and what to do with their messages. Each server's thread or task calls it.

    A subscription with fixed channels subscribes in `subscribe`. One whose channels change does so by `changes`.
    """

    log = get_logger("holdfast.redis")
    ping_s = 5.0
    """After this long without data, a PING is sent. After as long again, the connection is closed."""
    check_s = ping_s
    """The least time that a subscriber's `check` allows for an answer."""
    longest_pause_s = 1.0

    def subscribe(self) -> Generator[Sequence[bytes], list[Any]]:
        """Yield the first commands of a new connection, and check their replies."""
        raise NotImplementedError

    def changes(self) -> bytes:
        """Return the commands that are due since the last call. Their replies go to `notice`."""
        return b""

    def notice(self, reply: Any) -> None:
        """Process a reply that is no message. To end the connection, raise a `HoldfastError`."""

    def is_confirmed(self) -> bool:
        """Return whether the server has confirmed all `changes`."""
        return True

    def started(self, node: K) -> None:
        """Called once a node has confirmed the subscription on a connection that was opened in the background."""
        raise NotImplementedError

    def stopped(self, node: K, error: Exception) -> None:
        """Called when a node's connection is lost or cannot be opened."""

    def interrupted(self, node: K, error: Exception, attempts: int) -> float:
        """Log the error, call `stopped`, and return how long to pause. ``attempts`` counts the reconnects so far."""
        level = logging.DEBUG if attempts else logging.INFO
        self.log.log(level, "receiving messages from node %s was interrupted: %s", node, error)
        self.stopped(node, error)
        return GrowingPause(FIRST_PAUSE_S, self.longest_pause_s).jittered_s(attempts, chance.random())

    def receive(self, node: K, message: Any) -> None:
        """Process a published message: ``[b"message", channel, text]``."""
        raise NotImplementedError


def is_message(reply: Any) -> bool:
    """Return whether ``reply`` is a published message, rather than a confirmation or the answer to a PING."""
    return isinstance(reply, list) and reply[:1] in ([b"message"], [b"smessage"])


def unconfirmed(where: str, timeout_s: float) -> Unavailable:
    return Unavailable(f"Redis at {where} did not confirm a subscription within {timeout_s:.1f} s")


class Subscriber[K: int | str]:
    """Keeps a subscription on one server, in a thread that reconnects until it is stopped.

    Once it runs, only that thread uses the connection, since threads must not share a TLS connection.
    """

    def __init__(
        self, subscription: NodeSubscription[K], node: K, open_connection: Callable[[float], RedisConnection]
    ) -> None:
        self.connection: RedisConnection | None = None
        self.thread = BackgroundThread(target=self._run, name="holdfast-signals", daemon=True)
        self._subscription = subscription
        self._node = node
        self._open_connection = open_connection
        self._noticed = threading.Condition()
        self._is_stopped = False
        self._pause_ends = ThreadQueue[None]()
        self._allowed_silence_s = subscription.ping_s  # `check` shortens this, until data comes

    def connect(self, timeout_s: float) -> RedisConnection:
        """Open a connection, and wait until the subscription is confirmed. Call this before `start` to see errors."""
        until = monotonic() + timeout_s
        connection = self.connection = self._open_connection(timeout_s)

        def exchange(commands: Sequence[bytes]) -> list[Any]:
            return connection.exchange(b"".join(commands), len(commands), timeout_until(until, monotonic()))

        try:
            run(self._subscription.subscribe(), exchange)
            self._send_changes(connection)
            while not self._subscription.is_confirmed():
                self._receive(connection, timeout_until(until, monotonic()))
        except BaseException as error:
            connection.close()
            if isinstance(error, TimeoutError):
                raise unconfirmed(connection.where, timeout_s) from None
            if isinstance(error, OSError):
                why = f"the connection for notifications from Redis at {connection.where} broke: {error}"
                raise Unavailable(why) from error
            raise
        return connection

    def start(self) -> None:
        self.thread.start()

    def _run(self) -> None:
        attempts = 0
        connection = self.connection
        while not self._is_stopped:
            try:
                if connection is None or connection.closed:
                    connection = self.connect(CONNECT_S)
                    attempts = 0
                    if not self._is_stopped:
                        self._subscription.started(self._node)
                self._receive_all(connection)
            except Exception as error:
                self.abandon()
                if not self._is_stopped:
                    self._pause_ends.wait(self._subscription.interrupted(self._node, error, attempts))
                    attempts += 1
        self.abandon()

    def _receive_all(self, connection: RedisConnection) -> None:
        """Pass on messages until `stop` is called. Raises OSError or a `HoldfastError` if the connection is lost."""
        is_pinged = False
        # Nothing wakes this thread for `check`, so it reads for only a short time at once.
        read_s = min(self._subscription.check_s, self._subscription.ping_s)
        quiet_s = 0.0
        while not self._is_stopped:
            # This comes first, since the message that was to wake this thread may have come during `connect`.
            self._send_changes(connection)
            try:
                self._receive(connection, read_s)
                is_pinged = False
            except TimeoutError:
                quiet_s += read_s
                if quiet_s < self._allowed_silence_s:
                    continue
                if is_pinged:
                    raise Unavailable(f"Redis at {connection.where} has not answered a PING in {quiet_s} s") from None
                connection.sock.sendall(PING)
                is_pinged = True
            quiet_s = 0.0

    def _send_changes(self, connection: RedisConnection) -> None:
        if commands := self._subscription.changes():
            connection.sock.sendall(commands)

    def _receive(self, connection: RedisConnection, timeout_s: float) -> None:
        for reply in connection.read(timeout_s):
            if is_message(reply):
                self._subscription.receive(self._node, reply)
            else:
                with self._noticed:
                    self._subscription.notice(reply)
                    self._noticed.notify_all()
        self._allowed_silence_s = self._subscription.ping_s

    def check(self, within_s: float) -> None:
        """Have the thread send a PING soon, and reconnect unless the answer comes ``within_s``."""
        self._allowed_silence_s = min(within_s, self._allowed_silence_s)

    def wait_for(self, condition: Callable[[], bool], timeout_s: float) -> bool:
        """Wait until a reply to `NodeSubscription.changes` has made ``condition`` true. Return whether it is."""
        with self._noticed:
            return self._noticed.wait_for(condition, timeout_s)

    def reconnect(self) -> None:
        """Shut the socket down, so that the thread opens a new connection."""
        if self.connection is not None:
            with contextlib.suppress(OSError):
                shut_down(self.connection.sock)

    def end_pause(self) -> None:
        """Have the thread skip its current or next pause between two attempts to connect."""
        if self._pause_ends.is_empty():
            self._pause_ends.put(None)

    def stop(self) -> None:
        """Tell the thread to close its connection and end, without waiting until it has."""
        self._is_stopped = True
        self.end_pause()
        self.reconnect()

    def abandon(self) -> None:
        """Close the connection. Only the thread itself may call this, unless it does not run in this process."""
        if self.connection is not None:
            self.connection.close()


class NodeSubscribers[K: int | str]:
    """The subscribers to several servers. `start` also serves for servers that were added to ``targets`` since."""

    def __init__(self, targets: Mapping[K, RedisTarget], subscription: NodeSubscription[K]) -> None:
        self._targets = targets
        self._subscription = subscription
        self._subscribers: dict[K, Subscriber[K]] = {}
        self._is_closed = False

    @property
    def threads(self) -> dict[K, threading.Thread]:
        return {node: subscriber.thread for node, subscriber in list(self._subscribers.items())}

    def start(self) -> None:
        for node in list(self._targets):
            if node not in self._subscribers:
                subscriber = Subscriber(self._subscription, node, partial(self._open, node))
                # Other threads may start or close meanwhile, and none may be left that `close` does not stop.
                if self._subscribers.setdefault(node, subscriber) is subscriber:
                    if self._is_closed:
                        subscriber.stop()
                    try:
                        subscriber.start()
                    except NoThread:
                        del self._subscribers[node]  # so that the next call tries again
                        raise

    def _open(self, node: K, timeout_s: float) -> RedisConnection:
        return RedisConnection(self._targets[node], timeout_s)  # a node's URL may have changed

    def close(self) -> None:
        """Tell all threads to end, without waiting until they have."""
        self._is_closed = True
        for subscriber in list(self._subscribers.values()):
            subscriber.stop()

    def abandon(self) -> None:
        for subscriber in self._subscribers.values():
            subscriber.abandon()
