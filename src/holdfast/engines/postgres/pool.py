"""The connections for the calls of a process's threads: one, and more while calls queue."""

import contextlib
import weakref
from collections.abc import Callable
from typing import override

from ..._transport.connection_pool import ConnectionPool, NoFreeConnection
from ..._util.messages import get_logger
from ...errors import Unavailable
from . import growth
from .connection import PostgresConnection
from .growth import Growth
from .system import System
from .target import Postgres

log = get_logger("holdfast.postgres")

AHEAD_S = 1.0
"""The longest time that a renewal waits for a call that is under way, before it opens a connection of its own."""

UNLOCK_S = 1.0
"""The timeout for releasing a wakeup lock."""

REPLY_S = 0.25
"""How much of its time a waiting call saves for the reply. A call that times out closes the connection of all."""

REST_S = 0.5
"""How long the thread that follows the load sleeps while no call queues. A call that queues wakes it."""

BUSY_CALLS = 20
"""A client with this many calls within `growth.SPARE_S` wants a connection beside the listener's.

Calls on the listener's connection pass through its thread, and cannot wait for wakeup locks.
"""


class PostgresPool(ConnectionPool[PostgresConnection]):
    """A pool that follows the load, and in which neither renewals nor signal handlers can be kept waiting.

    Its size is the number of its connections, and at least 1. A thread opens further ones, so a call never waits for
    a server that refuses them. One connection may be the listener's, which has a `Relay`.
    """

    def __init__(self, target: Postgres, connect: Callable[[float], PostgresConnection], system: System) -> None:
        super().__init__(1, connect, f"PostgreSQL at {target.where}", now=system.monotonic, new_queue=system.queue)
        self._system = system
        self._thread_id = system.thread_id
        self._growth = Growth(target, system)
        self._borrowers: list[int] = []  # the threads that are inside `borrow`
        self._extra = system.lock()  # only holdfast's own threads take it, so no signal handler can wait for it
        self._discarded: set[weakref.ref[PostgresConnection]] = set()
        self._calls_counted = 0
        self._counted_since = self._now()
        self._busy_until = self._counted_since
        self._sizing = system.lock()  # held by the thread that runs `_follow_load`
        self._is_sizing = False
        self._closing = system.queue()  # not an event, whose mutex a signal handler could wait for
        self._review_wanted = system.queue()  # ends the rest of `_follow_load`

    def borrow[T](
        self, work: Callable[[PostgresConnection], T], timeout_s: float, prefer: PostgresConnection | None = None
    ) -> T:
        """Do as `lend` does. A signal handler or finalizer never waits, since the interrupted call cannot end."""
        thread = self._thread_id()
        borrowers = self._borrowers
        waits = thread not in borrowers
        try:
            borrowers.append(thread)
            return self.lend(work, timeout_s, waits, prefer=prefer)
        finally:
            borrowers.remove(thread)

    def borrow_first[T](self, work: Callable[[PostgresConnection], T], timeout_s: float) -> T:
        """Borrow ahead of all calls that wait. If those under way hang, open one more connection for the time being."""
        until = self._now() + timeout_s
        try:
            return self.lend(work, timeout_s, ahead_s=min(AHEAD_S, timeout_s / 4))
        except NoFreeConnection:
            if not self._extra.acquire(timeout=max(0.0, until - self._now())):
                raise
        try:
            return self.lend(work, until - self._now(), waits=False)
        except Unavailable:
            if not self._open or self._now() >= until:
                raise
        finally:
            self._extra.release()
        # The server has refused one more connection, but a call under way may still end in time.
        left_s = until - self._now()
        return self.lend(work, left_s, ahead_s=left_s)

    def borrow_to_listen[T](self, work: Callable[[PostgresConnection], T], timeout_s: float) -> T:
        """Borrow a connection for the listener to take over. The one that it has lost is dropped first."""
        for connection in self:
            if connection.relay is not None and self._remove_idle(connection):
                self.discard(connection)
        return self.borrow_first(work, timeout_s)

    def is_idle(self, connection: PostgresConnection) -> bool:
        return connection in list(self._idle)

    @override
    def give_back(self, connection: PostgresConnection) -> None:
        self._calls_counted += 1
        if self._calls_counted >= BUSY_CALLS:
            self._note_rate()
        if connection.relay is not None and not connection.closed:
            self._give_back_relayed(connection)
            return
        try:
            if connection.must_release_wakeup_lock and connection.is_reusable and not connection.closed:
                connection.exchange([connection.release_wakeup_lock()], UNLOCK_S)
        finally:
            super().give_back(connection)

    def _give_back_relayed(self, connection: PostgresConnection) -> None:
        """Keep the listener's connection, as the last choice. An interrupted caller cannot have spoilt it."""
        connection.idle_since = self._now()
        self._idle.appendleft(connection)
        if self.closed:  # read after the append, because `close` may run in between
            self.discard_idle()
        elif len(self._open) > 1 or self._needs_more():
            self._start_sizing()

    @override
    def discard(self, connection: PostgresConnection) -> None:
        self._discarded.add(weakref.ref(connection, self._discarded.discard))
        self._open.discard(weakref.ref(connection))
        self._size = max(1, min(self._size, len(self._open)))
        connection.close()

    @override
    def close(self) -> None:
        super().close()
        self._closing.put(None)
        self._review_wanted.put(None)

    @override
    def _wait(self, call: object, timeout_s: float) -> float:
        self._start_sizing()
        return super()._wait(call, max(timeout_s / 2, timeout_s - REPLY_S))

    def _note_rate(self) -> None:
        now = self._now()
        if now - self._counted_since < growth.SPARE_S:
            self._busy_until = now + growth.SPARE_S
        self._counted_since = now
        self._calls_counted = 0

    def _least_size(self) -> int:
        """Return how many connections to keep even if no call queues."""
        is_busy = self._now() < self._busy_until
        return 2 if is_busy and any(connection.relay is not None for connection in self) else 1

    def _needs_more(self) -> bool:
        return self._size < self._least_size() and self._growth.allowed(self._size) > 0

    def _start_sizing(self) -> None:
        # Only the new thread sets the flag, so an interruption here cannot leave it set with no thread running.
        if not self._is_sizing:
            with contextlib.suppress(RuntimeError):  # no thread can be started while the interpreter shuts down
                self._system.thread(self._run, "holdfast-postgres-connections").start()
        elif self._review_wanted.is_empty():
            self._review_wanted.put(None)

    def _run(self) -> None:
        while self._sizing.acquire(timeout=0):
            try:
                self._is_sizing = True
                self._follow_load()
            finally:
                self._is_sizing = False
                self._sizing.release()
            # A call that began to wait just now has seen the flag, and has started no thread.
            if self.closed or not self._waiting:
                return

    def _follow_load(self) -> None:
        """Open and close connections, until only one is left and no call has queued for a while."""
        had_queue = True
        queued_at = self._now()
        while not self.closed:
            if self._needs_more():
                self._open_more(1)
            if not had_queue:
                # A client that competes for a lock keeps this thread, and each review takes time from its hand-overs.
                self._review_wanted.wait(REST_S)
            self._closing.wait(growth.REVIEW_S)
            waiting = len(self._waiting)
            if waiting:
                queued_at = self._now()
            if waiting and had_queue:
                self._open_more(waiting)
            had_queue = waiting > 0
            is_calm = self._now() - queued_at >= growth.SPARE_S
            self._close_spares(is_calm)
            if is_calm and len(self._open) <= 1:
                return

    def _open_more(self, wanted: int) -> None:
        """Open up to ``wanted`` connections side by side, since each takes several round trips."""
        open_count = len(self._open)
        threads = [
            self._system.thread(lambda: self._open_another(open_count), "holdfast-postgres-opening")
            for _ in range(min(wanted, self._growth.allowed(open_count, self._count_closing())))
        ]
        with contextlib.suppress(RuntimeError):  # no thread can be started while the interpreter shuts down
            for thread in threads:
                thread.start()
        for thread in threads:
            while thread.is_alive() and not self.closed:
                thread.join(growth.OPEN_S)

    def _count_closing(self) -> int:
        """Count the connections that have left the pool, but stay open while their calls are being cancelled."""
        discarded = [reference() for reference in list(self._discarded)]
        return sum(connection is not None and not connection.is_finished for connection in discarded)

    def _open_another(self, open_count: int) -> None:
        try:
            connection = self._connect(growth.OPEN_S)
            self._growth.check_room(connection, open_count)
        except Exception as error:  # even an error of the user's function: the open connections go on working
            log.debug("no further connection to %s: %s", self._server, error)
            self._growth.note_refusal()
            return
        # It is idle before the size rises, or the call that is let through would open a connection of its own.
        connection.idle_since = self._now()
        self._idle.append(self._note_open(connection))
        self._size = max(1, min(self._size + 1, len(self._open)))
        if self.closed:
            self.discard_idle()
        self._wake()

    def _close_spares(self, is_calm: bool) -> None:
        """Close the connections that have been unused for long. After a calm, the listener's serves all calls."""
        has_listener = any(connection.relay is not None for connection in self)
        is_listeners_enough = is_calm and has_listener and self._least_size() == 1
        for connection in list(self._idle):
            is_unused = self._now() - connection.idle_since >= growth.SPARE_S
            # Another client may be waiting for a wakeup lock of this connection.
            is_needed = connection.relay is not None or (connection.wakeup_lock is not None and not is_unused)
            is_spare = (is_unused or is_listeners_enough) and not is_needed
            if is_spare and len(self._open) > 1 and self._remove_idle(connection):
                self.discard(connection)
        self._size = max(1, min(self._size, len(self._open)))  # an interruption may have dropped a connection
