"""Waiting for a lock on PostgreSQL in such a way that a release wakes only the next client in the queue.

Each queued client holds a PostgreSQL advisory lock, called its turn lock. The client behind it blocks on that advisory
lock. The file turns.sql has the details.

The blocking query is run by the thread that wants the lock, with no background thread involved. Only one thread per
client can wait this way at a time. Its other threads are woken through LISTEN/NOTIFY.
"""

from __future__ import annotations

import contextlib
from typing import Any

from ... import model
from ...contract import Deliver
from ...model import Signal
from ..common.connection_pool import IDLE_S, ConnectionPool
from .connection import ERROR, Call, PostgresConnection, TurnLock
from .schema import AWAIT_TURN, ENTER_IN_TURN, PASS_ON, UNLOCK
from .system import System

WAIT_S = 0.9
"""The longest time, in seconds, that a waiting client blocks on a PostgreSQL advisory lock. It then goes on
waiting through LISTEN/NOTIFY.

The time is short because a blocked query keeps PostgreSQL from removing dead rows. The server may also log any
lock wait that exceeds 1 s.
"""

UNLOCK_S = 1.0
"""The timeout, in seconds, for the query that releases a PostgreSQL advisory lock."""

_SIGNALS = {b"a": (model.ADMITTED,), b"b": (model.WANTED, model.ADMITTED)}


class PostgresPool(ConnectionPool[PostgresConnection]):
    """A pool of connections to PostgreSQL, from which a thread can also take one specific
    connection rather than any idle one.
    """

    def take_idle(self, connection: PostgresConnection) -> bool:
        """Take ``connection`` out of the pool for the caller's use. Return False if it is already
        in use or has been closed.
        """
        try:
            self.idle.remove(connection)
        except (ValueError, IndexError):
            return False
        return self._now() - connection.idle_since < IDLE_S or self._check(connection, 0.0) is connection

    def give_back(self, connection: PostgresConnection) -> None:
        if connection.must_release_turn and not connection.closed:
            connection.exchange([release_turn_lock(connection)], UNLOCK_S)
        super().give_back(connection)


def release_turn_lock(connection: PostgresConnection) -> Call:
    """Mark ``connection`` as no longer holding its PostgreSQL advisory lock. Return the SQL statement and parameters
    that really release that lock.

    This function sends nothing, so the caller must send the statement.
    """
    lock = connection.turn
    assert lock is not None
    connection.turn, connection.must_release_turn = None, False
    return UNLOCK, (lock.queue, lock.token)


class TurnWait:
    """The state of one thread while it waits in a lock's queue.

    The thread blocks on a PostgreSQL advisory lock, which the client ahead of it holds until it leaves the queue.
    """

    __slots__ = ("claim", "connection", "reader", "thread")

    def __init__(self, thread: int) -> None:
        self.thread = thread
        self.claim = b""
        self.connection: PostgresConnection | None = None
        """The connection whose query blocks until this thread's turn comes. It is kept out of the pool meanwhile."""
        self.reader: object = None
        """The object through which this thread receives notifications about the lock. It is None until
        the thread starts to wait.
        """


class TurnWaits:
    """Lets a thread wait for a distributed lock by running a PostgreSQL query that blocks until its turn comes.

    A release thus wakes only the next client in line.
    """

    def __init__(self, pool: PostgresPool, system: System) -> None:
        self._system = system
        self.deliver: Deliver = lambda signal: None
        self._pool = pool
        # The state of the one thread that is currently blocked in PostgreSQL waiting for a lock, if any. This is a dict
        # with the single key "", so that a thread can claim the spot atomically with `setdefault`.
        self._turns: dict[str, TurnWait] = {}
        self._threads = system.thread_local()
        # The id of the thread that is currently running the callback `self.deliver`, or 0 if none is.
        self._delivering = 0
        # These connections are busy with an abandoned query: it is still waiting for an advisory lock on the server,
        # although the client has given up. Each maps to the time by which its reply must have come.
        self._busy: dict[PostgresConnection, float] = {}
        self._wake = system.wake_socket()

    # The following methods are used when a thread joins the queue of a lock.

    def offer(self, call: Call, timeout_s: float) -> TurnWait | None:
        if self._turns or timeout_s < WAIT_S or not getattr(self._threads, "waits", False):
            return None
        address, _, nowait, weight, _, capacity, channel, _, tied, *_ = call[1]
        if (nowait, weight, capacity, channel, tied) != (b"f", b"1", b"1", b"", b"f"):
            return None
        if address is None or b":semaphore:" in address:
            # Do not use a blocking query to wait for a semaphore. The query watches only one other client, but any
            # holder may free a permit. Even a one-permit semaphore may grow later.
            return None
        turn = TurnWait(self._system.thread_id())
        return turn if self._turns.setdefault("", turn) is turn else None

    def enter(self, call: Call, connection: PostgresConnection, timeout_s: float) -> Any:
        address, claim, _, _, ttl, _, _, inbox, _, owner, payload = call[1]
        calls: list[Call] = [(ENTER_IN_TURN, (address, claim, ttl, inbox, owner, payload))]
        if connection.turn is not None:
            # We allow each connection only one PostgreSQL advisory lock, so release the one left from an earlier
            # request. That is safe: we use advisory locks only as wake-up signals, not for mutual exclusion.
            calls.insert(0, release_turn_lock(connection))
        reply = connection.exchange(calls, timeout_s, last=(AWAIT_TURN, (address, b"%d" % (WAIT_S * 1000))))[-1]
        if not _waits_for_turn(_text(reply)) and not connection.closed:
            # We have already sent the query that waits for the lock, but it turns out that there is nothing to wait
            # for. Discard that query's result. Otherwise a later wait on this connection would read it, and could
            # wrongly conclude that it has the lock.
            connection.finish(UNLOCK_S)
        return reply

    def entered(self, turn: TurnWait, call: Call, connection: PostgresConnection, reply: bytes) -> bool:
        _, token, _, _, *more = reply.split()
        self._threads.waits = bool(more)
        if more:
            turn.claim = call[1][1] or b""
            connection.turn = TurnLock(turn.claim, more[0], token)
            if _waits_for_turn(reply):
                turn.connection = connection
        return turn.connection is not None

    def forget(self, turn: TurnWait) -> None:
        if self._turns.get("") is turn:
            self._turns.clear()
            if turn.connection is not None:
                self._busy[turn.connection] = self._system.monotonic() + WAIT_S + UNLOCK_S
                if self._pool.closed:
                    self._discard_busy()

    # The following methods are used when this client leaves a lock's queue.

    def take_holder(self, call: Call) -> PostgresConnection | None:
        claim = call[1][1]
        turn = self._turns.get("")
        if turn is not None and turn.claim == claim and turn.reader is None:
            # This client is giving up its lock request before any thread has begun to wait for the lock. Normally the
            # waiting thread cleans up afterwards. There is none, so clean up here.
            self.forget(turn)
        for connection in self._pool:
            if connection.turn is not None and connection.turn.claim == claim:
                if self._pool.take_idle(connection):
                    return connection
                connection.must_release_turn = True
        return None

    def passing_on(self, call: Call, connection: PostgresConnection) -> Call:
        lock = connection.turn
        assert lock is not None
        connection.turn = None
        return PASS_ON, (*call[1], lock.queue, lock.token)

    # The next four methods let a thread read its "lock granted" reply directly from the PostgreSQL connection. They
    # implement the interface `SignalReading`.

    def begin(self, reader: object) -> bool:
        self._threads.waits = True
        turn = self._turns.get("")
        if (
            turn is None
            or turn.thread != self._system.thread_id()
            or turn.reader is not None
            or turn.connection is None
        ):
            return False
        turn.reader = reader
        return True

    def end(self, reader: object) -> None:
        turn = self._turns.get("")
        if turn is not None and turn.reader is reader:
            self.forget(turn)

    def wait(self, timeout_s: float) -> None:
        turn = self._turns.get("")
        connection = None if turn is None else turn.connection
        wake = self._wake.fileno
        sockets = [wake] if connection is None else [wake, connection.fileno]
        result = None if connection is None else connection.late_result()
        if result is None:
            ready = self._system.ready_sockets(self._system.monotonic() + min(timeout_s, WAIT_S), *sockets)
            if wake in ready:
                self._wake.clear()
            elif ready and connection is not None:
                result = connection.late_result()
        if result is not None and turn is not None and connection is not None:
            turn.connection = None
            self._pool.give_back(connection)
            # Our blocking query for the lock has returned. If the lock was granted, tell the waiting thread so.
            # Otherwise send it `NUDGE`, which makes it ask the server again.
            self._delivering = self._system.thread_id()
            try:
                for kind in _SIGNALS.get(_text(result), (model.NUDGE,)):
                    self.deliver(Signal(kind, turn.claim.decode()))
            finally:
                self._delivering = 0

    def interrupt(self) -> None:
        # The thread that waits for a lock may itself call this method, from a callback. It is awake
        # then, so it needs no wake-up.
        if self._system.thread_id() != self._delivering:
            # Wake the thread that waits for a lock, by writing to a socket that it watches. Do so even from a signal
            # handler in that thread, because Python resumes the wait when the handler returns.
            self._wake.wake()

    # When a client gives up waiting for a lock, its query may still be blocked on the server. The connection counts as
    # "busy" until that query returns, and cannot be reused.

    @property
    def is_busy(self) -> bool:
        return bool(self._busy)

    def collect(self) -> None:
        """Give back the busy connections whose queries have returned, and close those whose replies are overdue."""
        for connection in list(self._busy):
            due = self._busy.pop(connection, None)
            if due is None:  # another thread has taken it
                continue
            if connection.late_result() is not None:
                self._pool.give_back(connection)
            elif self._system.monotonic() > due:
                self._pool.discard(connection)
            else:
                self._busy[connection] = due
        if self._pool.closed:
            self._discard_busy()

    def _discard_busy(self) -> None:
        with contextlib.suppress(KeyError):  # `popitem` raises this once none is left
            while True:
                self._pool.discard(self._busy.popitem()[0])

    def close(self) -> None:
        self._discard_busy()
        self.close_sockets()

    def close_sockets(self) -> None:
        self._wake.close()


def _waits_for_turn(reply: bytes) -> bool:
    """Return whether ``reply``, PostgreSQL's answer to a lock request, tells this client to block until the client
    ahead of it leaves the queue.
    """
    return reply.split()[5:] not in ([], [b"0"])


def _text(result: Any) -> bytes:
    if isinstance(result, Exception) or result.status == ERROR:
        return b""
    text: bytes = result.get_value(0, 0)
    return text
