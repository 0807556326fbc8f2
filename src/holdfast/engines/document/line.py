"""Uses a database's advisory locks, such as MySQL's GET_LOCK, to wake clients that wait for a holdfast lock.

Each waiting client holds an advisory lock of its own, and blocks on the advisory lock of the client just ahead. So when
a client leaves, only the next one wakes up, however many are waiting.

Waking up only tells a client to read the stored queue again. That queue alone decides who holds the holdfast lock.
"""

from __future__ import annotations

import contextlib
import queue
import threading
from collections.abc import Callable
from typing import NamedTuple

from ...clock import monotonic
from ...errors import HoldfastError
from ...messages import get_logger
from ...model import Turnstile
from ...thread_queue import ThreadQueue
from .news import GROWTH
from .store import AdvisoryLocks

log = get_logger("holdfast.document")

SLICE_S = 3.0
"""The maximum time, in seconds, for which a waiting client blocks. It then reads the lock's queue
again, even if nothing woke it.
"""

CALL_S = 5.0
"""The timeout, in seconds, for connecting to the database and for releasing an advisory lock."""

LEAST_PAUSE_S = 0.001


class LinePlace(NamedTuple):
    """A waiting client's place in the queue of an exclusive lock, identified by the queue and
    the id of the client's entry.
    """

    turnstile: Turnstile
    claim_id: str


class Line:
    """A background thread that wakes a waiting client when the client just ahead of it leaves the queue.

    The thread blocks on a database advisory lock, which the client ahead releases when it leaves.
    """

    def __init__(
        self,
        connect: Callable[[float], AdvisoryLocks | None],
        ahead: Callable[[Turnstile, str], str],
        look: Callable[[Turnstile], None],
    ) -> None:
        # `connect` opens a database connection for advisory locks.
        self._connect = connect
        # `ahead(lock, request_id)` returns the id of the preceding request in the lock's queue, or '' if the
        # given request is not waiting.
        self._ahead = ahead
        # `look` reads a lock's queue again, and generates notifications for any changes.
        self._look = look
        self._mutex = threading.RLock()  # reentrant, because a signal handler may release a lock
        self._place: LinePlace | None = None
        self._has_left = False
        self._is_idle = False
        """True once this object's background thread has stopped using the database connection.

        The thread uses the connection to wait for the clients ahead in a lock's queue. Afterwards, the method `leave`
        can safely use it to release this client's advisory lock.
        """
        self._locks: AdvisoryLocks | None = None
        self._places: ThreadQueue[LinePlace | None] = ThreadQueue()
        # A background thread waits for the lock on the client's behalf. To cancel that wait promptly, we put an item in
        # this queue, which wakes the thread if it is sleeping.
        self._left: ThreadQueue[None] = ThreadQueue()
        self._thread: threading.Thread | None = None

    def join(self, turnstile: Turnstile, claim_id: str) -> bool:
        """Have a background thread wake this client when its turn for a lock comes. This call does not block.

        ``turnstile`` identifies the lock, and ``claim_id`` is the client's existing entry in the lock's queue. Return
        False if the thread is already busy with a different entry.
        """
        with self._mutex:
            if self._place is not None:
                return self._place.claim_id == claim_id
            self._place, self._has_left, self._is_idle = LinePlace(turnstile, claim_id), False, False
            self._places.put(self._place)
            if self._thread is None:
                self._thread = threading.Thread(target=self._run, name="holdfast-line", daemon=True)
                self._thread.start()
            return True

    def leave(self, claim_id: str) -> None:
        """Wake the next client that is waiting for a lock.

        Call this after ``claim_id``, this client's entry, has been removed from the lock's queue.
        """
        with self._mutex:
            if self._place is None or self._place.claim_id != claim_id:
                return
            self._has_left = True
            if not self._is_idle:
                self._left.put(None)
                return
            self._is_idle = False
        self._release()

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

    def _run(self) -> None:
        while (place := self._places.get()) is not None:
            try:
                self._follow(place)
            except (HoldfastError, OSError) as error:
                log.debug("the database connection that waits on advisory locks broke: %s", error)
                self._drop_connection()
            except Exception:
                log.exception("unexpected error while waiting for the previous client in a lock's queue")
                self._drop_connection()
            with self._mutex:
                self._is_idle = not self._has_left
            if not self._is_idle:
                self._release()
        self._drop_connection()

    def _follow(self, place: LinePlace) -> None:
        """Block until this client reaches the front of a lock's queue, or leaves the queue. ``place``
        is its entry in the queue.
        """
        last, since = "", 0.0
        while not self._has_left and (ahead := self._ahead(*place)):
            if self._locks is None:
                self._locks = self._connect(CALL_S)
                if self._locks is None:
                    return
            began = monotonic()
            if ahead != last:
                last, since = ahead, began
            self._locks.wait(place.claim_id, ahead, SLICE_S)
            self._look(place.turnstile)
            if monotonic() - began < SLICE_S / 2 and self._ahead(*place) == ahead:
                # Clients take a database advisory lock only when they have to wait, and the next client in the queue
                # blocks on it. If the client ahead of us never waited, there is nothing to block on, and `wait` returns
                # early. Sleep, to avoid a busy loop.
                with contextlib.suppress(queue.Empty):
                    self._left.get(min(SLICE_S, LEAST_PAUSE_S + GROWTH * (monotonic() - since)))

    def close(self) -> None:
        """Tell the background thread that waits for locks to close its database connection and exit."""
        self._places.put(None)
