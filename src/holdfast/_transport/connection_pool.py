"""A pool of connections to one server, for the threads of one process."""

from __future__ import annotations

import encodings.idna  # noqa: F401  # else the first look-up of a host imports it: see `Engine.blocking_link`  # pyright: ignore[reportUnusedImport]
import math
import queue
import threading
from collections import deque
from collections.abc import Callable, Iterator
from typing import Generic, Protocol, TypeVar

from .._util import descriptors
from .._util.clock import monotonic
from .._util.thread_queue import ThreadQueue
from ..errors import Misuse, Unavailable

IDLE_S = 1.0
"""A connection that was idle for longer is checked before it is used: the server may have closed it."""


class PooledConnection(Protocol):
    """A connection that one thread uses at a time."""

    closed: bool
    idle_since: float

    def is_fresh(self) -> bool:
        """Check whether this idle connection still works, before the pool hands it out again."""
        ...

    def close(self) -> None: ...


C = TypeVar("C", bound=PooledConnection)


class NoFreeConnection(Unavailable):
    """Raised if all connections of a pool are in use for too long. No request was sent."""


class ConnectionPool(Generic[C]):
    """A pool of up to ``size`` connections. If all are in use, threads wait for one.

    ``connect(timeout_s)`` is called to open a connection. ``server`` is the server's name, for error messages.
    ``refresh`` is called before a long-idle connection is reused, and returns the connection to use in its place.
    The simulator passes its own clock as ``now``, and its own kind of queue as ``new_queue``.
    """

    def __init__(
        self,
        size: int,
        connect: Callable[[float], C],
        server: str,
        refresh: Callable[[C, float], C] | None = None,
        *,
        now: Callable[[], float] = monotonic,
        new_queue: Callable[[], ThreadQueue[C | None]] = ThreadQueue,
    ) -> None:
        self._now = now
        self._new_queue = new_queue
        self._size = size
        self._connect = connect
        self._server = server
        self._refresh = refresh
        self.idle: deque[C] = deque()
        """The connections that are not in use, the latest at the end. Only `take` and `give_back` check them."""
        self._open: set[C] = set()
        self._connecting = 0
        self._waiting: deque[ThreadQueue[C | None]] = deque()
        # Reentrant, because a signal handler may use the pool.
        self._lock = threading.RLock()
        self.closed = False

    def __iter__(self) -> Iterator[C]:
        """Iterate over all open connections, including those that are in use."""
        return iter(list(self._open))

    def take(self, timeout_s: float, *, waits: bool = True, connect_s: float = math.inf) -> C:
        """Take an idle connection, open a new one, or wait for a free one.

        ``waits=False`` opens an extra one instead of waiting. ``connect_s`` limits the time for opening. Raises
        `NoFreeConnection` after ``timeout_s``, and `Misuse` if the pool is closed.
        """
        while self.idle:
            try:
                connection = self.idle.pop()
            except IndexError:  # another thread has taken the last idle connection
                break
            if self._now() - connection.idle_since < IDLE_S:
                return connection
            usable = self._check(connection, timeout_s)
            if usable is not None:
                return usable
        if not waits:
            return self._new(min(timeout_s, connect_s))
        until = self._now() + timeout_s
        returned = self._wait(timeout_s)
        if returned is not None:
            return returned
        try:
            return self._new(min(connect_s, max(0.001, until - self._now())))
        finally:
            with self._lock:
                self._connecting -= 1
            self._serve()

    def give_back(self, connection: C) -> None:
        """Return a connection to the pool. If it was lost, all idle ones are closed as well."""
        if connection.closed or len(self._open) > self._size:
            if connection.closed:
                self.discard_idle()
            self.discard(connection)
            return
        connection.idle_since = self._now()
        self.idle.append(connection)
        if self.closed:
            self.discard_idle()
        elif self._waiting:
            self._serve()

    def discard(self, connection: C) -> None:
        """Close a connection instead of returning it to the pool."""
        self._open.discard(connection)
        connection.close()
        self._serve()

    def discard_idle(self) -> None:
        """Close all connections that are not in use."""
        while self.idle:
            try:
                self.discard(self.idle.pop())
            except IndexError:
                return

    def check_idle(self) -> None:
        """Close all idle connections that cannot be used any more."""
        for _ in range(len(self.idle)):
            try:
                connection = self.idle.popleft()
            except IndexError:
                return
            if self._check(connection, 0.0) is not None:
                self.give_back(connection)

    def close(self) -> None:
        """Close the pool. Connections in use are closed when they are given back."""
        self.closed = True
        self.discard_idle()

    def _check(self, connection: C, timeout_s: float) -> C | None:
        """Return an idle connection if it still works, and else its replacement or None."""
        usable: C | None
        try:
            if self._refresh is not None:
                usable = self._refresh(connection, timeout_s)
            else:
                usable = connection if connection.is_fresh() else None
        except BaseException:
            self.discard(connection)
            raise
        if usable is not connection:
            if usable is not None:
                self._open.add(usable)
            self.discard(connection)
        return usable

    def _new(self, timeout_s: float) -> C:
        if self.closed:
            raise Misuse("this client is closed")
        descriptors.watch(self, ConnectionPool[C].discard_idle)
        # Earlier attempts may have used up the timeout, and a socket rejects a negative one.
        connection = self._connect(max(0.001, timeout_s))
        self._open.add(connection)
        return connection

    def _wait(self, timeout_s: float) -> C | None:
        """Wait for a free connection. None means that the pool has room, and the caller has to open one."""
        ticket = self._new_queue()
        self._waiting.append(ticket)
        self._serve()
        try:
            return ticket.get(timeout_s)
        except queue.Empty:
            if not self._leave_queue(ticket):
                return ticket.get()
            why = f"all {self._size} connections of this process to {self._server} were in use for {timeout_s:.1f} s"
            raise NoFreeConnection(why) from None
        except BaseException:
            if not self._leave_queue(ticket):
                self._return_unused(ticket.get())
            raise

    def _leave_queue(self, ticket: ThreadQueue[C | None]) -> bool:
        """Stop waiting. Return False if the ticket has been served already."""
        with self._lock:
            if ticket not in self._waiting:
                return False
            self._waiting.remove(ticket)
            return True

    def _return_unused(self, connection: C | None) -> None:
        if connection is None:
            with self._lock:
                self._connecting -= 1
        else:
            self.idle.append(connection)
        self._serve()

    def _serve(self) -> None:
        """Pass idle connections to the threads that wait for one."""
        if not self._waiting:
            return
        with self._lock:
            while self._waiting:
                try:
                    ticket = self._waiting.popleft()
                except IndexError:
                    # A signal handler may have run this method since the check above, and emptied the queue.
                    return
                try:
                    ticket.put(self.idle.pop())
                except IndexError:
                    if len(self._open) + self._connecting >= self._size:
                        self._waiting.appendleft(ticket)
                        return
                    self._connecting += 1
                    ticket.put(None)
