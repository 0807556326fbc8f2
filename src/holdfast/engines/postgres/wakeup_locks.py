"""Waiting on PostgreSQL in such a way that a release wakes only the next claim.

Each claim holds an advisory lock, its wakeup lock, on which the claim behind it blocks (see wakeup_locks.sql). The
waiting thread sends the blocking query itself, and leaves the connection in the pool. A call that needs it cancels the
query. Only one thread of a client can wait this way at a time; the others are woken through LISTEN/NOTIFY.
"""

from functools import partial
from typing import Any

from ... import model
from ..._insides.interruptions import raise_interruption
from ...contract import Deliver
from ...errors import HoldfastError
from ...model import Signal
from .connection import ERROR, Call, PostgresConnection, WakeupLock
from .names import SIGNAL_KINDS, SqlKind, SqlReply, SqlWakeup
from .pool import PostgresPool
from .schema import AWAIT_TURN, ENTER_IN_TURN, FLUSH_CLAIM, PASS_ON
from .system import System

WAIT_S = 0.9
"""How long a waiter blocks on a wakeup lock before it goes on through LISTEN/NOTIFY.

A blocked query keeps PostgreSQL from removing dead rows, and the server may log any wait that exceeds 1 s.
"""

SHARED_S = 1.0
"""For how long no thread waits this way after another has needed the connection, since each cancel delays a call."""

LENT_S = 0.01
"""How soon a waiter looks at its connection again while another thread has it."""

_CLAIM_ID = 1
"""The place of the claim's id among the arguments of a leave."""


class WakeupWait:
    """The state of a thread that blocks on the wakeup lock of the claim ahead."""

    __slots__ = ("claim", "connection", "reader", "result", "thread")

    def __init__(self, thread: int) -> None:
        self.thread = thread
        self.claim = b""
        self.connection: PostgresConnection | None = None
        """The connection whose query blocks until this thread's turn comes."""
        self.result: Any = None
        self.reader: object = None
        """The reader given to `WakeupWaits.begin`, or None until the thread starts to wait."""


class WakeupWaits:
    """A link's waits on wakeup locks. It implements `SignalReading`."""

    def __init__(self, pool: PostgresPool, system: System) -> None:
        self._system = system
        self.deliver: Deliver = lambda signal: None
        self._pool = pool
        # The one wait, if any, under the key "". It is a dict so that `setdefault` can take the place atomically.
        self._waits: dict[str, WakeupWait] = {}
        # Its attribute `waits` says whether the thread had to wait for its last claim.
        self._threads = system.thread_local()
        # The id of the waiting thread while it handles its query's result, or 0.
        self._delivering = 0
        self._shared_until = -model.NEVER_S
        self._wake = system.wake_socket()

    def offer(self, call: Call, timeout_s: float) -> WakeupWait | None:
        """Give the calling thread the link's one wait for this enter, or return None if it is to enter the usual way.

        Entering with a wakeup lock costs more, so only a thread that had to wait the last time does it.
        """
        if self._waits or timeout_s < WAIT_S or not getattr(self._threads, "waits", False):
            return None
        if self._system.monotonic() < self._shared_until:
            return None
        address, _, nowait, weight, _, capacity, channel, _, tied, *_ = call[1]
        waits_for_a_plain_lock = (nowait, weight, capacity, channel, tied) == (b"f", b"1", b"1", b"", b"f")
        if not waits_for_a_plain_lock:
            return None
        if address is None or SqlKind.SEMAPHORE.encode() in address:
            # The query watches only one other claim, but any holder may free a permit, and a capacity of 1 may grow.
            return None
        wait = WakeupWait(self._system.thread_id())
        return wait if self._waits.setdefault("", wait) is wait else None

    def enter(self, call: Call, wait: WakeupWait, connection: PostgresConnection, timeout_s: float) -> tuple[Any, bool]:
        """Enter a claim. Return the reply, and whether the connection now waits for the wakeup lock of another."""
        address, claim, _, _, ttl, _, _, inbox, _, owner, payload = call[1]
        wait.claim = claim or b""
        calls: list[Call] = [(ENTER_IN_TURN, (address, claim, ttl, inbox, owner, payload)), (FLUSH_CLAIM, ())]
        if connection.wakeup_lock is not None:
            # A connection has only one wakeup lock. Releasing the old one is safe, since it only serves as a signal.
            calls.insert(0, connection.release_wakeup_lock())
        blocking_call: Call = (AWAIT_TURN, (address, b"%d" % (WAIT_S * 1000)))
        *_, reply, flushed = connection.exchange(calls, timeout_s, last=(blocking_call, partial(self._answered, wait)))
        if _text(reply) and _text(flushed) != b"t":
            # The claim may already be admitted, but a crash could still undo it. After an unknown outcome, the caller
            # enters it again, and believes no signal of its admission. Closing releases the claim's wakeup lock.
            connection.close()
            return connection.unknown_outcome("the server did not confirm that the claim is durable"), False
        words = dict(enumerate(_text(reply).split(), start=1))
        is_waiting = len(words) > SqlReply.WORDS
        if is_waiting:
            # This is noted before the connection is reusable, or an interruption would leave the lock held.
            connection.wakeup_lock = WakeupLock(
                wait.claim, queue=words[SqlWakeup.QUEUE_WORD], token=words[SqlWakeup.TOKEN_WORD]
            )
        if words:
            self._threads.waits = is_waiting
        connection.is_reusable = not connection.closed
        return reply, is_waiting and int(words[SqlWakeup.AHEAD_WORD]) != SqlWakeup.NOBODY

    def _answered(self, wait: WakeupWait, result: Any) -> None:
        """Hand the result of the blocking query to its waiter. Any thread that has the connection may read it."""
        wait.result = result
        if wait.connection is not None and wait.thread != self._system.thread_id():
            self._shared_until = self._system.monotonic() + SHARED_S
        if wait.reader is not None:
            self.interrupt()

    def forget(self, wait: WakeupWait) -> None:
        if self._waits.get("") is wait:
            self._waits.clear()

    def holder_of(self, leave: Call) -> PostgresConnection | None:
        """Return the connection that holds the wakeup lock of the claim that leaves, if there is one."""
        claim = leave[1][_CLAIM_ID]
        wait = self._waits.get("")
        if wait is not None and wait.claim == claim and wait.reader is None:
            # No thread has begun to wait, so none will clean up.
            self.forget(wait)
        for connection in self._pool:
            lock = connection.wakeup_lock  # read once, since another thread may release it
            if lock is not None and lock.claim == claim:
                return connection
        return None

    def begin(self, reader: object) -> bool:
        self._threads.waits = True
        wait = self._waits.get("")
        if wait is None or wait.thread != self._system.thread_id():
            return False
        if wait.reader is not None or wait.connection is None:  # it has begun already, or no query is blocking
            return False
        wait.reader = reader
        return True

    def end(self, reader: object) -> None:
        wait = self._waits.get("")
        if wait is not None and wait.reader is reader:
            self.forget(wait)

    def wait(self, timeout_s: float) -> None:
        wait = self._waits.get("")
        if wait is None or (connection := wait.connection) is None:
            self._sleep(timeout_s)
            return
        is_readable = wait.result is None and not connection.closed and self._sleep(timeout_s, connection.fileno)
        self._delivering = self._system.thread_id()
        try:
            is_lent = is_readable and not self._collect(connection)
            if wait.result is not None or connection.closed:
                wait.connection = None
                for kind in SIGNAL_KINDS.get(_text(wait.result).decode(), (model.NUDGE,)):
                    self.deliver(Signal(kind, wait.claim.decode()))
        finally:
            self._delivering = 0
        if is_lent and wait.connection is not None:
            self._sleep(min(timeout_s, LENT_S))

    def _sleep(self, timeout_s: float, *sockets: int) -> bool:
        """Sleep until `interrupt` is called or one of ``sockets`` is readable. Return whether the latter woke us."""
        wake = self._wake.fileno
        try:
            ready = self._system.ready_sockets(self._system.monotonic() + min(timeout_s, WAIT_S), wake, *sockets)
        except OSError as error:  # on Windows, if another thread has closed the connection
            raise_interruption(error)
            return False
        if wake in ready:
            self._wake.clear()
        return bool(ready - {wake})

    def _collect(self, connection: PostgresConnection) -> bool:
        """Read what has come on ``connection``. Return False if another thread has it, or is about to."""

        def collect(lent: PostgresConnection) -> bool:
            if lent.relay is None:
                lent.collect()
            return lent is connection

        try:
            return self._pool.is_idle(connection) and self._pool.borrow(collect, 0.0, connection)
        except HoldfastError as error:
            raise_interruption(error)
            return False

    def interrupt(self) -> None:
        # The waiting thread is awake if it calls this from `deliver`.
        if self._system.thread_id() != self._delivering:
            # This is needed even in a signal handler of that thread, because Python resumes the wait afterwards.
            self._wake.wake()

    def close(self) -> None:
        self._wake.close()


def passing_on(leave: Call, holder: PostgresConnection, lent: PostgresConnection) -> Call:
    """Return what to send on ``lent`` for a claim that leaves. Only ``holder`` can release its wakeup lock with it."""
    if (lock := holder.wakeup_lock) is None or lock.claim != leave[1][_CLAIM_ID]:
        return leave
    if holder is lent:
        _, wakeup_lock = holder.release_wakeup_lock()
        return PASS_ON, (*leave[1], *wakeup_lock)
    # Another thread has that connection, and releases the wakeup lock when it gives it back. The plain leave wakes the
    # next claim by NOTIFY meanwhile.
    holder.must_release_wakeup_lock = True
    return leave


def _text(result: Any) -> bytes:
    if result is None or isinstance(result, Exception) or result.status == ERROR:
        return b""
    text: bytes = result.get_value(0, 0)
    return text
