"""Waiting on PostgreSQL in such a way that a release wakes only the next claim.

Each claim holds an advisory lock, its turn lock, on which the claim behind it blocks (see turns.sql). The waiting
thread runs the blocking query itself. Only one thread of a client can wait this way at a time; the others are woken
through LISTEN/NOTIFY.
"""

from __future__ import annotations

import contextlib
from typing import Any

from ... import model
from ..._transport.connection_pool import IDLE_S, ConnectionPool
from ...contract import Deliver
from ...model import Signal
from .connection import ERROR, Call, PostgresConnection, TurnLock
from .schema import AWAIT_TURN, ENTER_IN_TURN, PASS_ON, UNLOCK
from .system import System

WAIT_S = 0.9
"""How long a waiter blocks on a turn lock before it goes on through LISTEN/NOTIFY.

A blocked query keeps PostgreSQL from removing dead rows, and the server may log any wait that exceeds 1 s.
"""

UNLOCK_S = 1.0
"""The timeout for releasing a turn lock."""

_SIGNALS = {b"a": (model.ADMITTED,), b"b": (model.WANTED, model.ADMITTED)}


class PostgresPool(ConnectionPool[PostgresConnection]):
    """A pool from which a thread can also take one particular connection."""

    reserved = 1  # for the query that blocks on a turn lock

    def take_idle(self, connection: PostgresConnection) -> bool:
        """Take ``connection`` out of the pool. Return False if it is in use or closed."""
        if not self._remove_idle(connection):
            return False
        return self._now() - connection.idle_since < IDLE_S or self._check(connection, 0.0) is connection

    def give_back(self, connection: PostgresConnection) -> None:
        if connection.awaits_turn:
            return
        try:
            if connection.must_release_turn and connection.is_reusable and not connection.closed:
                connection.exchange([release_turn_lock(connection)], UNLOCK_S)
        finally:
            super().give_back(connection)

    def end_wait(self, connection: PostgresConnection) -> None:
        """Give back the connection that a `TurnWait` has kept. It is closed if its result has not come."""
        connection.awaits_turn = False
        self.give_back(connection)


def release_turn_lock(connection: PostgresConnection) -> Call:
    """Forget the connection's turn lock, and return the call that the caller must send to release it."""
    lock = connection.turn
    assert lock is not None
    connection.is_reusable = False  # if the call is never sent, only closing the connection releases the lock
    connection.turn, connection.must_release_turn = None, False
    return UNLOCK, (lock.queue, lock.token)


class TurnWait:
    """The state of a thread that blocks on the turn lock of the claim ahead."""

    __slots__ = ("claim", "connection", "reader", "thread")

    def __init__(self, thread: int) -> None:
        self.thread = thread
        self.claim = b""
        self.connection: PostgresConnection | None = None
        """The connection whose query blocks until this thread's turn comes. It is kept out of the pool meanwhile."""
        self.reader: object = None
        """The reader given to `TurnWaits.begin`, or None until the thread starts to wait."""


class TurnWaits:
    """A link's waits on turn locks. It implements `SignalReading`."""

    def __init__(self, pool: PostgresPool, system: System) -> None:
        self._system = system
        self.deliver: Deliver = lambda signal: None
        self._pool = pool
        # The one wait, if any, under the key "". It is a dict so that `setdefault` can take the place atomically.
        self._turns: dict[str, TurnWait] = {}
        self._threads = system.thread_local()
        # The id of the thread that is running `deliver`, or 0.
        self._delivering = 0
        # The connections whose abandoned query is still blocked, with the time by which its reply must have come.
        self._busy: dict[PostgresConnection, float] = {}
        self._wake = system.wake_socket()

    def offer(self, call: Call, timeout_s: float) -> TurnWait | None:
        # The pool has reserved one connection, which a wait that was given up may still occupy.
        if self._turns or self._busy or timeout_s < WAIT_S or not getattr(self._threads, "waits", False):
            return None
        address, _, nowait, weight, _, capacity, channel, _, tied, *_ = call[1]
        if (nowait, weight, capacity, channel, tied) != (b"f", b"1", b"1", b"", b"f"):
            return None
        if address is None or b":semaphore:" in address:
            # The query watches only one other claim, but any holder may free a permit, and a capacity of 1 may grow.
            return None
        turn = TurnWait(self._system.thread_id())
        return turn if self._turns.setdefault("", turn) is turn else None

    def enter(self, call: Call, connection: PostgresConnection, timeout_s: float) -> Any:
        address, claim, _, _, ttl, _, _, inbox, _, owner, payload = call[1]
        calls: list[Call] = [(ENTER_IN_TURN, (address, claim, ttl, inbox, owner, payload))]
        if connection.turn is not None:
            # A connection has only one turn lock. Releasing the old one is safe, since it only serves as a signal.
            calls.insert(0, release_turn_lock(connection))
        reply = connection.exchange(calls, timeout_s, last=(AWAIT_TURN, (address, b"%d" % (WAIT_S * 1000))))[-1]
        if len(words := _text(reply).split()) > 4:
            # This is noted before `finish` makes the connection reusable, or an interruption would leave the lock held.
            connection.turn = TurnLock(claim or b"", words[4], words[1])
        if words:
            self._threads.waits = len(words) > 4
        if words[5:] not in ([], [b"0"]):
            connection.awaits_turn = True
        elif not connection.closed:
            # There is nothing to wait for, but the query was sent. A later wait could take its result for an admission.
            connection.finish(UNLOCK_S)
        return reply

    def forget(self, turn: TurnWait) -> None:
        if self._turns.get("") is turn:
            self._turns.clear()
            if turn.connection is not None:
                self._busy[turn.connection] = self._system.monotonic() + WAIT_S + UNLOCK_S
                if self._pool.closed:
                    self._discard_busy()

    def take_holder(self, call: Call) -> PostgresConnection | None:
        claim = call[1][1]
        turn = self._turns.get("")
        if turn is not None and turn.claim == claim and turn.reader is None:
            # No thread has begun to wait, so none will clean up.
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
        connection.turn, connection.is_reusable = None, False  # as in `release_turn_lock`
        return PASS_ON, (*call[1], lock.queue, lock.token)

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
            self._pool.end_wait(connection)
            self._delivering = self._system.thread_id()
            try:
                for kind in _SIGNALS.get(_text(result), (model.NUDGE,)):
                    self.deliver(Signal(kind, turn.claim.decode()))
            finally:
                self._delivering = 0

    def interrupt(self) -> None:
        # The waiting thread is awake if it calls this from `deliver`.
        if self._system.thread_id() != self._delivering:
            # This is needed even in a signal handler of that thread, because Python resumes the wait afterwards.
            self._wake.wake()

    @property
    def is_busy(self) -> bool:
        return bool(self._busy)

    def collect(self) -> None:
        """Give back the busy connections whose queries have returned, and close those whose replies are overdue."""
        for connection in list(self._busy):
            due = self._busy.pop(connection, None)
            if due is None:  # another thread has taken it
                continue
            if connection.late_result() is not None or self._system.monotonic() > due:
                self._pool.end_wait(connection)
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


def _text(result: Any) -> bytes:
    if isinstance(result, Exception) or result.status == ERROR:
        return b""
    text: bytes = result.get_value(0, 0)
    return text
