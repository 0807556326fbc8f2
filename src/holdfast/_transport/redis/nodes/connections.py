"""Sending requests to several Redis servers in parallel from a single thread.

The thread writes to all servers, and then waits on all sockets at once, with one deadline. It may stop waiting as soon
as it has enough replies. The remaining replies are read and discarded later.

Extra threads are used only to open connections, one per server. An unresponsive host therefore
does not delay the others.
"""

import queue
import selectors
import sys
import threading
import time
from collections import deque
from collections.abc import Sequence
from functools import partial
from typing import Any

from ...._insides.interruptions import raise_interruption
from ...._insides.leaks import leak
from ...._util import descriptors
from ...._util.clock import monotonic
from ...._util.contexts import daemon_thread
from ...._util.shortages import NoThread
from ...._util.thread_queue import ThreadQueue
from ....errors import HoldfastError, OutcomeUnknown, Unavailable
from ...tls import reason
from ..connections import RedisConnection, is_not_ready, outcome_unknown
from ..openers import Openers
from ..protocol import ErrorReply, ScriptCall, bulk, is_unknown_script
from ..target import RedisTarget
from .group import LOST, NOT_CONNECTED, PROGRESS, NodeGroup
from .handshake import greeting, identify_in

SILENT_S = 3.0
"""A connection is closed if a reply is due and the server has sent nothing for this long."""

LEAST_SILENT_S = 0.2
SILENT_ROUND_TRIPS = 4


def allowed_silence_s(round_trip_s: float, left_s: float) -> float:
    """Return after how much silence a call that lacks replies, and has ``left_s`` to go, gives a connection up.

    A firewall forgets idle connections without a word, and `SILENT_S` is longer than many calls. This leaves two thirds
    of a call's time for a new connection. But an impatient call must not close the connection to a distant server.
    """
    return max(LEAST_SILENT_S, SILENT_ROUND_TRIPS * round_trip_s, left_s / 2)


class RequestPacker:
    """Encodes requests for a Redis server."""

    __slots__ = ("_forgotten", "_suffix", "_suffix_size")

    def __init__(self, suffix: list[bytes]) -> None:
        self._suffix_size = len(suffix)
        self._suffix = b"".join(map(bulk, suffix))
        self._forgotten: set[int] = set()

    def pack(self, request: Any, *, with_text: bool = False) -> bytes:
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


class NodeConnection[K: int | str](RedisConnection):
    """A non-blocking connection to one of several Redis servers, used by one thread at a time."""

    def __init__(
        self, group: NodeGroup[K], node: K, generation: int, server: RedisTarget, timeout_s: float, handshake_s: float
    ) -> None:
        self.generation = generation
        super().__init__(server, timeout_s, handshake_s)
        try:
            payload, count = greeting(group)
            greeted_at = monotonic()
            self.identity = identify_in(group, self.exchange(payload, count, handshake_s), self.where)
            self._round_trip_s = monotonic() - greeted_at
            self.sock.settimeout(0)
        except BaseException:
            self.close()
            raise
        # When data last arrived, or the idle connection sent a request. Silence is measured from then.
        self.received_at = 0.0
        # (request, index in its batch, round), oldest first.
        self.unanswered: deque[tuple[Any, int, int]] = deque()
        self.unsent = memoryview(b"")
        self._held: list[tuple[K, int, Any]] = []  # the replies of the present round, until none is missing
        self._group = group
        self._node = node
        self._packer = RequestPacker(list(group.script_suffix(self.identity)))

    def send(self, requests: Sequence[Any], round: int) -> None:
        """Send the batch of ``round`` without waiting for replies. Raises OSError if the connection is lost."""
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
            if not is_not_ready(error):
                raise

    def receive(self, round: int) -> list[tuple[K, int, Any]]:
        """Return the replies of ``round`` once all have arrived, as ``(node, index in the batch, reply)``.

        Until then, one may be in the place of another that a proxy has dropped.
        Replies of earlier rounds go to `NodeGroup.late_reply`. Raises OSError if the connection is lost.
        """
        # This never waits: a socket's timeout would look like a signal handler's TimeoutError, which can lose data.
        replies: list[tuple[K, int, Any]] = []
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
                        self._held.append((self._node, index, reply))
                    else:
                        self._group.late_reply(reply)
                if self._held and not self.unanswered:
                    replies = self._held
                    self._held = []
                # TLS may have decrypted more than it has returned, and the selector would not report that.
                if len(data) < 65536 and not getattr(self.sock, "pending", int)():
                    return replies
        except OSError as error:
            if not is_not_ready(error):
                raise
            return replies

    def end_round(self) -> None:
        while self._held:
            self._group.late_reply(self._held.pop()[2])

    def _resend_if_script_unknown(
        self, request: Any, index: int, request_round: int, round: int, reply: ErrorReply
    ) -> bool:
        """Return whether the request was resent with its script's source. Other errors go to the group."""
        if not is_unknown_script(reply):
            self._group.error_reply(self._node, self.generation, reply.text)
            return False
        # A resent request runs after all that were sent meanwhile. Nobody waits for this one, and it could undo them,
        # as an enter would its own release.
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

    def seems_dead(self, left_s: float) -> bool:
        """Return whether all requests are written, and the silence since is longer than `allowed_silence_s`."""
        return not self.unsent and self.silent_s() > allowed_silence_s(self._round_trip_s, left_s)


class NodeConnections[K: int | str]:
    """The connections to several Redis servers, at most one to each, used by one thread at a time."""

    def __init__(self, group: NodeGroup[K]) -> None:
        self.open: dict[K, NodeConnection[K]] = {}
        self.connecting: set[K] = set()
        self.closed = False
        self.is_reusable = True
        self.idle_since = monotonic()
        self._group = group
        self._generations = group.generations
        self._openers = Openers[NodeConnection[K]]()
        self._round = 0
        self._is_writing = False  # True if some connection may still have unsent request data
        try:
            self._selector: selectors.BaseSelector = selectors.DefaultSelector()
        except OSError as error:  # it needs a descriptor of its own
            raise_interruption(error)
            raise Unavailable(f"cannot open connections to the nodes of the {group.kind}: {error}") from error
        descriptors.watch(self, NodeConnections[K]._let_go)
        self._arrivals: ThreadQueue[tuple[K, NodeConnection[K] | HoldfastError]] = ThreadQueue()
        self._lock = threading.Lock()

    def connect(self, node: K, timeout_s: float) -> None:
        if node not in self.connecting:
            self.connecting.add(node)
            try:
                daemon_thread(partial(self._connect, node, timeout_s), "holdfast-connect").start()
            except NoThread as error:
                self._arrivals.put((node, error))

    def _connect(self, node: K, timeout_s: float) -> None:
        outcome: NodeConnection[K] | HoldfastError
        try:
            # This is read first, so that a reconnect that is forced meanwhile outdates the new connection too.
            generation = self._generations[node]
            connect = partial(NodeConnection[K], self._group, node, generation)
            outcome = self._openers.open(connect, self._group.targets[node], timeout_s)
        except HoldfastError as error:
            outcome = error
        except Exception as error:
            outcome = Unavailable(f"no connection to Redis at {self._group.targets[node].where}: {reason(error)}")
        with self._lock:
            # Under the mutex, either `close` finds the connection in the queue, or this thread closes it.
            if not self.closed:
                self._arrivals.put((node, outcome))
                return
        if not isinstance(outcome, HoldfastError):
            outcome.close()

    def close_outdated(self) -> None:
        """Close the connections of earlier generations, since their servers may have been replaced."""
        for node in [node for node, opened in self.open.items() if opened.generation != self._generations[node]]:
            self._close(node)

    def wait_connected(self, timeout_s: float) -> dict[K, HoldfastError | None]:
        """Wait until an attempt to connect has ended. Return, for each that has, None or the exception."""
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
        """Send requests without waiting. Return None, or the error if the connection is missing or breaks."""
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

    def receive(self, wait_s: float) -> list[tuple[K, int, Any]]:
        """Wait up to ``wait_s`` for replies from any node.

        Return a list of ``(node, index, reply)``. ``index`` is the request's position in its batch, `LOST` or
        `PROGRESS`.
        """
        if self._is_writing:
            self._is_writing = self._watch_writers()
        if sys.platform == "win32" and not self._selector.get_map():
            time.sleep(max(0.0, wait_s))  # select raises an error there if it gets no socket
            return []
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
                received += self._read(node)
        return received

    def _read(self, node: K) -> list[tuple[K, int, Any]]:
        connection = self.open[node]
        received_at = connection.received_at
        try:
            replies = connection.receive(self._round)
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
                events = events | selectors.EVENT_WRITE
                any_unsent = True
            self._selector.modify(connection.sock, events, node)
        return any_unsent

    def end_round(self) -> None:
        """Stop waiting for the replies to the current batch. Those that come later are known by their round."""
        self._round += 1
        for connection in self.open.values():
            connection.end_round()

    def silent_s(self, node: K) -> float:
        """Return for how many seconds a server has sent nothing although a reply is due."""
        connection = self.open.get(node)
        return 0.0 if connection is None else connection.silent_s()

    def close_dead(self, left_s: float) -> bool:
        """Close the connections that seem dead to a call that lacks replies. Return whether there were any."""
        dead = [node for node, connection in self.open.items() if connection.seems_dead(left_s)]
        for node in dead:
            # A `TimeoutError` would make the server count as down, and delay the new connection.
            self._lose(node, ConnectionError(f"no reply within {self.silent_s(node):.1f} s"))
        return bool(dead)

    def backlog_bytes(self, node: K) -> int:
        """Return how many bytes wait to be sent to a server, or 0 if the next request will drop them anyway."""
        connection = self.open.get(node)
        if connection is None or not connection.unsent:
            return 0
        is_given_up = connection.silent_s() > SILENT_S or connection.generation != self._generations[node]
        return 0 if is_given_up else len(connection.unsent)

    def _close(self, node: K) -> NodeConnection[K]:
        connection = self.open.pop(node)
        self._selector.unregister(connection.sock)
        connection.close()
        return connection

    def _lose(self, node: K, error: Exception) -> OutcomeUnknown:
        connection = self._close(node)
        raise_interruption(error)  # or the other nodes' replies would hide a time limit's TimeoutError
        unknown = outcome_unknown(connection.where, error)
        if isinstance(error, TimeoutError):
            self._group.timed_out(node, unknown)
        unanswered = [request for request, _, _ in connection.unanswered]
        self._group.connection_lost(node, connection.generation, unknown, unanswered)
        return unknown

    def is_fresh(self) -> bool:
        """Return True, for the pool: broken connections are closed here, and reopened when they are needed."""
        self.receive(0.0)
        return True

    def _let_go(self) -> None:
        leak(self._selector)
        self._selector = selectors.SelectSelector()  # it has no descriptor, and is only to be closed

    def close(self) -> None:
        with self._lock:
            self.closed = True
        while not self._arrivals.is_empty():
            _, outcome = self._arrivals.get(0.0)
            if not isinstance(outcome, HoldfastError):
                outcome.close()
        self.abandon()
        descriptors.check()
        self._selector.close()

    def abandon(self) -> None:
        self._openers.dismiss()
        for connection in self.open.values():
            connection.close()
