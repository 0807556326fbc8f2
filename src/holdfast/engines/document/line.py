"""Waiting in line with the help of a store's advisory locks.

Each waiting client holds a name, and waits for the name of the client just ahead of it. So when a client leaves,
exactly the next one wakes up, however many wait. This only says when to look: the document of the queue decides who has
the lock.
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
"""After this time, a waiting client looks at the queue in any case."""

CALL_S = 5.0
"""How long a call may take that does not wait for another client."""

LEAST_PAUSE_S = 0.001


class LinePlace(NamedTuple):
    """A waiting client's place in the queue of an exclusive lock, identified by the queue and
    the id of the client's entry.
    """

    turnstile: Turnstile
    claim_id: str


class Line:
    """A background thread that waits, on a database advisory lock, until the client just ahead in a
    lock's queue leaves the queue.
    """

    # `connect` opens a database connection for advisory locks. `ahead` takes the id of an entry in a lock's queue, and
    # returns the id of the entry just before it, or '' if the given entry is no longer waiting. `look` reads a lock's
    # queue again, and notifies the client if it has changed.

    def __init__(
        self,
        connect: Callable[[float], AdvisoryLocks | None],
        ahead: Callable[[Turnstile, str], str],
        look: Callable[[Turnstile], None],
    ) -> None:
        self._connect = connect
        self._ahead = ahead
        self._look = look
        self._mutex = threading.RLock()  # reentrant, because a signal handler may release a lock
        self._place: LinePlace | None = None
        self._has_left = False
        self._is_idle = False
        """Whether the thread has done its part, so that the caller of `leave` may use the connection."""
        self._locks: AdvisoryLocks | None = None
        self._places: ThreadQueue[LinePlace | None] = ThreadQueue()
        # Wakes the background thread when this client leaves the lock's queue.
        self._left: ThreadQueue[None] = ThreadQueue()
        self._thread: threading.Thread | None = None

    def join(self, turnstile: Turnstile, claim_id: str) -> bool:
        """Ask the background thread to wait for the client just ahead of this one to leave the lock queue
        ``turnstile``. ``claim_id`` identifies this client's entry in that queue.

        This method does not block. It returns False if the thread is already busy waiting for a different entry.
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
        """Handle the departure of this client's entry ``claim_id`` from a lock's queue: release its database advisory
        lock, which wakes the next client in the queue.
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
        """Wait until no other client is ahead of ``place``, this client's position in a lock's queue. Each step waits
        for the client directly ahead to leave.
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
                # The wait ended early although the same client is still ahead in the queue. So that client holds no
                # advisory lock to wait on: it takes one only when it starts waiting itself. Poll instead.
                with contextlib.suppress(queue.Empty):
                    self._left.get(min(SLICE_S, LEAST_PAUSE_S + GROWTH * (monotonic() - since)))

    def close(self) -> None:
        """Tell the background thread that waits for locks to close its database connection and exit."""
        self._places.put(None)
