"""Wakes waiting clients by a database's advisory locks, such as MySQL's GET_LOCK.

Each waiter holds an advisory lock of its own, and blocks on that of the claim just ahead. So when a claim leaves, only
the next waiter wakes up. It then reads the stored queue, which alone decides who is admitted.

With `HandOverLocks`, the write that removes a claim also frees its advisory lock, and the waiter wakes up with a copy
of the queue. So one round trip does the work of three. The connection also carries the queue's other calls just after a
wait, because the backend's own connections were idle meanwhile, and checking one would take another round trip.
"""

import functools
import queue
import threading
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from ..._util.clock import monotonic
from ..._util.contexts import BackgroundThread
from ..._util.messages import get_logger
from ..._util.shortages import NoThread
from ..._util.thread_queue import ThreadQueue
from ...errors import HoldfastError
from ...model import NEVER_S, Turnstile
from .hand_over_locks import Conflict, HandOverLocks
from .observed_queues import GROWTH, WAITING_S
from .steps import Call
from .store import AdvisoryLocks, Document, DocumentStore
from .tracers import call_without_new_trace

log = get_logger("holdfast.document")

SLICE_S = 3.0
"""How long a waiter blocks at most before it reads the queue again."""

CALL_S = 5.0
"""The timeout for connecting, and for releasing an advisory lock."""

IDLE_S = 5.0
"""How long the connection is kept while no claim uses it."""

NEAR = 32
"""A claim with this many waiters ahead opens no connection. It polls, so that a long queue leaves the server room."""

FRESH_S = 1.0
"""For how long after a wait the connection may carry calls. Later it may be dead, or lead to a former primary."""

LEAST_PAUSE_S = 0.001


class WaitingClaim(NamedTuple):
    turnstile: Turnstile
    claim_id: str


class AdvisoryWaits:
    """A thread that wakes a client's first waiters in one queue when the claim just ahead of them leaves.

    ``ahead`` returns the id of the claim ahead, or '' if the given one is not waiting. ``look`` reads a queue, and
    delivers the signals that follow from it. ``look_by`` is `LinkOperations.look_by`.
    """

    def __init__(
        self,
        backend: DocumentStore,
        ahead: Callable[[Turnstile, str], str],
        look: Callable[[Turnstile], None],
        look_by: Callable[[Turnstile, Callable[[str], Document | None]], bool],
    ) -> None:
        self._backend = backend
        self._ahead = ahead
        self._look = look
        self._look_by = look_by
        self._read_at = -NEVER_S
        """When the last wait ended, if it read the queue."""
        self._read_key = ""
        self._is_lent = False
        """Whether `carry` is using the connection."""
        self._mutex = threading.RLock()  # reentrant, because a signal handler may release a lock
        self._place: WaitingClaim | None = None
        self._has_left = self._is_closed = False
        self._is_idle = False
        """Whether the thread is done with the place, so that `leave` or `carry` may use the connection."""
        self._locks: AdvisoryLocks | None = None
        self._places: ThreadQueue[WaitingClaim | None] = ThreadQueue()
        self._connect_at = 0.0
        self._left: ThreadQueue[None] = ThreadQueue()
        self._thread: threading.Thread | None = None

    def join(self, turnstile: Turnstile, claim_ids: Sequence[str], waiters_ahead: int) -> bool:
        """Have the thread wake claims that stand in a row. Return False if they have to poll instead.

        The thread takes the advisory lock of the last of them, on which the next client blocks.
        """
        with self._mutex:
            if self._place is not None:
                # A claim that only seemed to have expired may be back before the thread has let go of it.
                return self._place.claim_id in claim_ids and not self._has_left
            if self._is_lent or (waiters_ahead >= NEAR and self._locks is None):
                return False
            if self._thread is None:
                thread = BackgroundThread(target=self._run, name="holdfast-advisory", daemon=True)
                try:
                    thread.start()
                except NoThread:  # the claim polls instead
                    return False
                self._thread = thread
            self._place = WaitingClaim(turnstile, claim_ids[-1])
            self._has_left = False
            self._is_idle = False
            self._places.put(self._place)
            return True

    def leave(self, claim_id: str, *, may_block: bool = True) -> None:
        """Wake the next waiter. Call this after the claim has been removed from the stored queue.

        With ``may_block``, the caller frees the advisory lock itself if it can, which is quicker than the thread.
        """
        with self._mutex:
            if self._place is None or self._place.claim_id != claim_id:
                return
            was_idle = self._is_idle
            self._is_idle = False
            self._has_left = True
            if not was_idle:
                self._left.put(None)
            elif not may_block:
                self._places.put(self._place)
        if was_idle and may_block:
            self._release()

    def can_carry(self, call: Call) -> bool:
        """Return whether the connection is free, and has just read the queue that ``call`` reads or replaces."""
        if monotonic() - self._read_at >= FRESH_S:
            return False
        match call:
            case Call("read", (key,)):
                pass
            case Call("write", (key, _, version)) if version is not None:
                pass
            case _:
                return False
        is_free = not self._is_lent and (self._place is None or self._is_idle)
        return is_free and key == self._read_key

    def carry(self, call: Call, call_backend: Callable[[Call], Any]) -> Any:
        """Make a call on the connection if it can carry it, or else by ``call_backend``. Return its result or error."""
        locks = None
        is_released = False
        try:
            with self._mutex:
                if self.can_carry(call) and (locks := self._hand_over_locks()) is not None:
                    self._is_lent = True
                    self._is_idle = False
            if locks is None:
                return call_backend(call)
            releases = self._place is not None and self._place.claim_id in call.leaving
            write = locks.write_and_release if releases else locks.write
            method: Callable[..., Any] = locks.read if call.method == "read" else write
            reply = call_without_new_trace(functools.partial(method, *call.args, call.timeout_s))
            is_released = releases and reply is not None and not isinstance(reply, Conflict)
            return reply
        except BaseException as error:
            if locks is None:
                raise
            self._drop_connection()  # after an interruption too, since the reply may still come
            if isinstance(error, HoldfastError):
                return error
            raise
        finally:
            if locks is not None:
                self._take_back(is_released=is_released)

    def _hand_over_locks(self) -> HandOverLocks | None:
        locks = self._locks
        return locks if isinstance(locks, HandOverLocks) and locks.stands_in_for(self._backend) else None

    def _take_back(self, *, is_released: bool) -> None:
        """End a call of `carry`, and make up for a `close` or a `leave` that could not use the connection meanwhile."""
        with self._mutex:
            self._is_lent = False
            if self._is_closed:
                self._drop_connection()
            if is_released or self._place is None:
                self._place = None
            elif self._has_left:
                self._places.put(self._place)
            else:
                self._is_idle = True

    def _release(self) -> None:
        try:
            if self._locks is not None:
                self._locks.release(CALL_S)
        except (HoldfastError, OSError) as error:
            log.debug("the database connection that waits on advisory locks broke: %s", error)
            self._drop_connection()
        finally:
            self._place = None

    def _drop_connection(self) -> None:
        locks, self._locks = self._locks, None
        if locks is not None:
            locks.close()

    def _next_place(self) -> WaitingClaim | None:
        while True:
            try:
                return self._places.get(None if self._locks is None else IDLE_S)
            except queue.Empty:
                self._drop_unused_connection()

    def _drop_unused_connection(self) -> None:
        with self._mutex:
            if self._place is None and not self._is_lent:
                self._drop_connection()

    def _run(self) -> None:
        while (place := self._next_place()) is not None:
            try:
                self._follow(place)
            except Exception:
                log.exception("unexpected error while waiting for the previous client in a lock's queue")
                self._drop_connection()
            with self._mutex:
                self._is_idle = is_idle = not self._has_left
            if not is_idle:
                self._release()
        with self._mutex:
            if not self._is_lent:
                self._drop_connection()

    def _follow(self, place: WaitingClaim) -> None:
        """Block until the claim is admitted or has left."""
        last_ahead = ""
        since = 0.0
        while not self._has_left and not self._is_closed and (ahead := self._ahead(*place)):
            began = monotonic()
            if ahead != last_ahead:
                last_ahead = ahead
                since = began
            has_read = self._look_by(place.turnstile, functools.partial(self._wait, place.claim_id, ahead))
            if not has_read:
                self._look(place.turnstile)
            if monotonic() - began < SLICE_S / 2 and self._ahead(*place) == ahead:
                # There was nothing to block on: the claim ahead never waited or is on another node of a cluster, or
                # advisory locks cannot be had. So this thread polls.
                self._left.wait(min(WAITING_S, LEAST_PAUSE_S + GROWTH * (monotonic() - since)))

    def _wait(self, mine: str, ahead: str, key: str) -> Document | None:
        """Block on the claim ahead. Return the document ``key`` if the same request could read it."""
        found = None
        try:
            if self._locks is None and monotonic() >= self._connect_at:
                self._connect_at = monotonic() + IDLE_S
                self._locks = self._backend.advisory_locks(CALL_S)
            if (locks := self._hand_over_locks()) is not None:
                found = locks.wait_and_read(mine, ahead, key, SLICE_S)
            elif self._locks is not None:
                self._locks.wait(mine, ahead, SLICE_S)
        except (HoldfastError, OSError) as error:
            log.debug("cannot wait on an advisory lock, so the queue is polled: %s", error)
            self._drop_connection()
        self._read_at = -NEVER_S if found is None else monotonic()
        self._read_key = key
        return found

    def close(self) -> None:
        """End the thread, and close the connection."""
        self._is_closed = True
        self._places.put(None)
        self._drop_unused_connection()
