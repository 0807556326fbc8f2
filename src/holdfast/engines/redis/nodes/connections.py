"""Sending requests to several Redis servers in parallel from a single thread.

The thread writes to all servers, and then waits on all sockets at once, with one deadline. It may stop waiting as soon
as it has enough replies. The remaining replies are read and discarded later.

Extra threads are used only to open connections, one per server. An unresponsive host therefore
does not delay the others.
"""

from __future__ import annotations

import queue
import selectors
import threading
from collections import deque
from collections.abc import Sequence
from typing import Any, Generic

from .... import descriptors
from ....clock import monotonic
from ....errors import HoldfastError, OutcomeUnknown, Unavailable
from ....thread_queue import ThreadQueue
from ...common.tls import reason
from ..connections import RedisConnection, outcome_unknown
from ..protocol import ErrorReply, ScriptCall, bulk, is_unknown_script
from .group import LOST, NOT_CONNECTED, PROGRESS, K, NodeGroup
from .handshake import greeting, identify

SILENT_S = 3.0
"""The read timeout, in seconds. A connection is closed if a request is unanswered and the Redis server has
sent nothing for this long.
"""


class RequestPacker:
    """Encodes requests for a Redis server."""

    __slots__ = ("_forgotten", "_suffix", "_suffix_size")

    def __init__(self, suffix: list[bytes]) -> None:
        self._suffix_size = len(suffix)
        self._suffix = b"".join(map(bulk, suffix))
        self._forgotten: set[int] = set()

    def pack(self, request: Any, *, with_text: bool = False) -> bytes:
        """Encode a request for a Redis server as bytes."""
        if type(request) is not ScriptCall:
            return request  # type: ignore[no-any-return]
        script = request.script
        if self._forgotten and id(script) in self._forgotten:
            self._forgotten.discard(id(script))
            with_text = True
        head = script.by_text if with_text else script.by_sha
        return b"*%d\r\n%b%b%b" % (2 + request.count + self._suffix_size, head, request.rest, self._suffix)

    def forgot(self, request: ScriptCall) -> None:
        """Record that the server does not know a Lua script, so that its source is sent with the next call."""
        self._forgotten.add(id(request.script))


class NodeConnection(RedisConnection, Generic[K]):
    """A non-blocking connection to one of several Redis servers, used by one thread at a time."""

    def __init__(self, group: NodeGroup[K], node: K, timeout_s: float) -> None:
        self.generation = group.generations[node]
        super().__init__(group.targets[node], timeout_s)
        try:
            payload, count = greeting(group)
            self.identity = identify(self.exchange(payload, count, timeout_s), self.where, group.kind)
        except BaseException:
            self.close()
            raise
        self.sock.settimeout(0)
        # The time from which the server's silence is measured. It is reset when data arrives. It is also reset when an
        # idle connection sends a request, because no reply was due until then.
        self.received_at = 0.0
        # The requests that await a reply, oldest first, as (request, index in its batch, number of the batch).
        self.unanswered: deque[tuple[Any, int, int]] = deque()
        self.unsent = memoryview(b"")
        self._group, self._node = group, node
        self._packer = RequestPacker(list(group.script_suffix(self.identity)))

    def send(self, requests: Sequence[Any], round: int) -> None:
        """Send a batch of requests without waiting for the replies. Call `receive` to collect them.

        ``round`` is the caller's number for the batch, and tells its replies apart from those of earlier batches.
        Raises OSError if the connection is lost.
        """
        now = monotonic()
        if not self.unanswered:
            self.received_at = now
        elif now - self.received_at > SILENT_S:
            raise TimeoutError(f"no reply within {SILENT_S} s")
        payload: list[bytes] = []
        for index, request in enumerate(requests):
            self.unanswered.append((request, index, round))
            payload.append(request if type(request) is bytes else self._packer.pack(request))
        if self.unsent:
            payload.insert(0, self.unsent.tobytes())
        self.unsent = memoryview(b"".join(payload))
        self.flush()

    def flush(self) -> None:
        """Send as much of the buffered data as the socket accepts now. Raises OSError if the connection is lost."""
        try:
            while self.unsent:
                self.unsent = self.unsent[self.sock.send(self.unsent) :]
        except OSError as error:
            if not _is_not_ready(error):
                raise

    def receive(self, round: int, wait_s: float = 0.0) -> list[tuple[K, int, Any]]:
        """Read the replies that this Redis server has sent, waiting up to ``wait_s`` seconds for data.

        Requests are sent in numbered batches, and ``round`` is the number of the current batch. Late replies to
        earlier batches are dropped.

        Return a list of ``(server, index, reply)``. ``server`` identifies this server, so that the caller can
        merge the lists of several connections. ``index`` is the position of the request in its batch. Raises
        `OSError` if the connection is lost.
        """
        replies: list[tuple[K, int, Any]] = []
        if wait_s > 0:
            self.sock.settimeout(wait_s)
        try:
            while True:
                data = self.sock.recv(65536)
                if not data:
                    raise ConnectionResetError("the server closed the connection")
                self.received_at = monotonic()
                for reply in self._replies.feed(data):
                    if not self.unanswered:
                        raise ConnectionResetError("the server sent a reply that belongs to no request")
                    request, index, request_round = self.unanswered.popleft()
                    if type(reply) is ErrorReply and self._resend_if_script_unknown(
                        request, index, request_round, round, reply
                    ):
                        continue
                    if request_round == round:
                        replies.append((self._node, index, reply))
                    else:
                        self._group.late_reply(reply)
                if len(data) < 65536 and not getattr(self.sock, "pending", int)():
                    return replies
                if wait_s > 0:
                    self.sock.settimeout(0)
        except OSError as error:
            if not isinstance(error, TimeoutError) and not _is_not_ready(error):
                raise
            return replies
        finally:
            if wait_s > 0:
                self.sock.settimeout(0)

    def _resend_if_script_unknown(
        self, request: Any, index: int, request_round: int, round: int, reply: ErrorReply
    ) -> bool:
        """Resend the Lua script call ``request`` with its source code, if Redis's ``reply`` is a NOSCRIPT error.
        Return whether it was resent.

        ``index`` and ``request_round`` say where the request belongs: its position in a batch, and that batch's number.
        ``round`` is the number of the current batch.
        """
        if not is_unknown_script(reply):
            self._group.error_reply(self._node, self.generation, reply.text)
            return False
        if request_round != round and not self._group.must_run(request):
            self._packer.forgot(request)
            return False
        self.unanswered.append((request, index, request_round))
        self.unsent = memoryview(b"".join((self.unsent, self._packer.pack(request, with_text=True))))
        self.flush()
        return True

    def silent_s(self) -> float:
        """Return for how many seconds the server has sent nothing although a reply is due."""
        return monotonic() - self.received_at if self.unanswered else 0.0


def _is_not_ready(error: OSError) -> bool:
    """Return whether an error of a non-blocking socket only means that it is not ready yet."""
    tls = ("SSLWantReadError", "SSLWantWriteError")
    return isinstance(error, (BlockingIOError, InterruptedError)) or type(error).__name__ in tls


class NodeConnections(Generic[K]):
    """The connections to several Redis servers, at most one to each, used by one thread at a time."""

    def __init__(self, group: NodeGroup[K]) -> None:
        self.open: dict[K, NodeConnection[K]] = {}
        self.connecting: set[K] = set()
        self.closed = False
        self.idle_since = monotonic()
        self._group, self._generations = group, group.generations
        self._round = 0
        self._is_writing = False  # True if some connection may still have unsent request data
        self._selector: selectors.BaseSelector = selectors.DefaultSelector()
        descriptors.watch(self, NodeConnections[K]._let_go)
        self._arrivals: ThreadQueue[tuple[K, NodeConnection[K] | HoldfastError]] = ThreadQueue()
        self._lock = threading.Lock()

    # The following methods open connections in background threads.

    def connect(self, node: K, timeout_s: float) -> None:
        """Start to connect to a Redis server in the background."""
        if node not in self.connecting:
            self.connecting.add(node)
            threading.Thread(target=self._connect, args=(node, timeout_s), name="holdfast-connect", daemon=True).start()

    def _connect(self, node: K, timeout_s: float) -> None:
        outcome: NodeConnection[K] | HoldfastError
        try:
            outcome = NodeConnection(self._group, node, timeout_s)
        except HoldfastError as error:
            outcome = error
        except Exception as error:
            outcome = Unavailable(f"no connection to Redis at {self._group.targets[node].where}: {reason(error)}")
        with self._lock:
            if not self.closed:
                self._arrivals.put((node, outcome))
                return
        if not isinstance(outcome, HoldfastError):
            outcome.close()

    def close_outdated(self) -> None:
        """Close each connection that was opened before its server last failed or changed its address, since the
        server may have been replaced.
        """
        for node in [node for node, one in self.open.items() if one.generation != self._generations[node]]:
            self._close(node)

    def wait_connected(self, timeout_s: float) -> dict[K, HoldfastError | None]:
        """Wait until at least one attempt to connect to a server has succeeded or failed."""
        # The result has an entry for each server whose connection attempt has ended: None if it is
        # connected, or else the exception.
        ended: dict[K, HoldfastError | None] = {}
        while self.connecting:
            try:
                node, outcome = self._arrivals.get(0.0 if ended else timeout_s)
            except queue.Empty:
                break
            self.connecting.discard(node)
            ended[node] = self._add(node, outcome)
        return ended

    def _add(self, node: K, outcome: NodeConnection[K] | HoldfastError) -> HoldfastError | None:
        if not isinstance(outcome, HoldfastError):
            try:
                self._group.connected(node, outcome.identity)
            except HoldfastError as error:
                outcome.close()
                outcome = error
            else:
                self.open[node] = outcome
                self._selector.register(outcome.sock, selectors.EVENT_READ, node)
                return None
        self._group.connect_failed(node, outcome)
        return outcome

    def send(self, node: K, requests: Sequence[Any]) -> HoldfastError | None:
        """Send requests to a server without waiting for their replies.

        Return None on success. If the Redis server is not connected or the connection breaks, return an error
        instead of raising it.
        """
        connection = self.open.get(node)
        if connection is None:
            return NOT_CONNECTED
        if connection.generation != self._generations[node]:
            self._close(node)
            return NOT_CONNECTED
        try:
            connection.send(requests, self._round)
        except OSError as error:
            return self._lose(node, error)
        if connection.unsent:
            self._is_writing = True
        return None

    def receive(self, wait_s: float, only: K | None = None) -> list[tuple[K, int, Any]]:
        """Wait up to ``wait_s`` seconds for replies from the Redis servers. If ``only`` is given,
        wait for just that server.

        Return a list of ``(server, index, reply)``. ``index`` is the request's position in the batch
        that was sent to that server.

        ``index`` can also be one of two special values. `LOST` means that the connection was lost. `PROGRESS` means
        that data was transferred, but no reply is complete yet.
        """
        if self._is_writing:
            self._is_writing = self._watch_writers()
        elif only is not None:
            return self._read(only, wait_s)
        received: list[tuple[K, int, Any]] = []
        for key, events in self._selector.select(wait_s):
            node: K = key.data
            connection = self.open.get(node)
            if connection is not None and events & selectors.EVENT_WRITE:
                try:
                    connection.flush()
                except OSError as error:
                    received.append((node, LOST, self._lose(node, error)))
                    continue
                received.append((node, PROGRESS, False))
            if connection is not None and events & selectors.EVENT_READ:
                received += self._read(node, 0.0)
        return received

    def _read(self, node: K, wait_s: float) -> list[tuple[K, int, Any]]:
        connection = self.open[node]
        received_at = connection.received_at
        try:
            replies = connection.receive(self._round, wait_s)
        except (OSError, OutcomeUnknown) as error:
            return [(node, LOST, self._lose(node, error))]
        if connection.unsent:
            self._is_writing = True
        if not replies and connection.received_at > received_at:
            return [(node, PROGRESS, True)]
        return replies

    def _watch_writers(self) -> bool:
        any_unsent = False
        for node, connection in self.open.items():
            events = selectors.EVENT_READ
            if connection.unsent:
                events, any_unsent = events | selectors.EVENT_WRITE, True
            self._selector.modify(connection.sock, events, node)
        return any_unsent

    def end_round(self) -> None:
        """Stop waiting for the current batch of requests to the Redis servers. Late replies to
        that batch will be ignored.
        """
        self._round += 1

    def silent_s(self, node: K) -> float:
        """Return for how many seconds a server has sent nothing although a reply is due."""
        connection = self.open.get(node)
        return 0.0 if connection is None else connection.silent_s()

    # The following methods close connections, either on purpose or after an error.

    def _close(self, node: K) -> NodeConnection[K]:
        connection = self.open.pop(node)
        self._selector.unregister(connection.sock)
        connection.close()
        return connection

    def _lose(self, node: K, error: Exception) -> OutcomeUnknown:
        connection = self._close(node)
        unknown = outcome_unknown(connection.where, error)
        if isinstance(error, TimeoutError):
            self._group.timed_out(node, unknown)
        unanswered = [request for request, _, _ in connection.unanswered]
        self._group.connection_lost(node, connection.generation, unknown, unanswered)
        return unknown

    def is_fresh(self) -> bool:
        """Return whether this set of Redis connections can be reused after lying idle in a pool.

        It always can: broken connections are closed here, and reopened when they are needed.
        """
        self.receive(0.0)
        return True

    def _let_go(self) -> None:
        descriptors.leak(self._selector)
        self._selector = selectors.SelectSelector()  # it has no descriptor, and is only to be closed

    def close(self) -> None:
        """Close all connections, and stop opening new ones."""
        with self._lock:
            self.closed = True
        while True:
            try:
                _, outcome = self._arrivals.get(0.0)
            except queue.Empty:
                break
            if not isinstance(outcome, HoldfastError):
                outcome.close()
        self.abandon()
        descriptors.check()
        self._selector.close()

    def abandon(self) -> None:
        """Drop the connections that a forked child process inherited. The parent process can still use them."""
        for connection in self.open.values():
            connection.close()
