"""A pool that gives idle connections back to the server, which allows only 151 by default."""

from __future__ import annotations

import threading
from collections.abc import Callable

from ....._transport.connection_pool import ConnectionPool
from ....._util import descriptors
from ....._util.clock import monotonic
from ....._util.contexts import BackgroundThread
from ....._util.thread_queue import ThreadQueue
from .connection import MySqlConnection

MAX_CONNECTIONS = 8
SPARE_S = 2.0
"""How long a connection may be idle while the pool has another idle one."""
LAST_S = 30.0
"""The same for the last one. A holder should keep it between renewals, since a full server refuses new ones."""


class ShrinkingPool(ConnectionPool[MySqlConnection]):
    """A pool with a thread that closes idle connections, and runs only while there are any."""

    def __init__(self, connect: Callable[[float], MySqlConnection], server: str) -> None:
        super().__init__(MAX_CONNECTIONS, connect, server)
        self._shrinking = threading.Lock()
        self._closing: ThreadQueue[None] = ThreadQueue()

    def give_back(self, connection: MySqlConnection) -> None:
        super().give_back(connection)
        if self._idle and self._shrinking.acquire(blocking=False):
            try:
                BackgroundThread(target=self._shrink, name="holdfast-mysql-idle", daemon=True).start()
            except RuntimeError:  # the interpreter is ending, or is out of threads
                self._shrinking.release()

    def _shrink(self) -> None:
        while True:
            self._closing.wait(SPARE_S)
            descriptors.check()
            for oldest in list(self._idle):
                is_due = monotonic() - oldest.idle_since > (SPARE_S if len(self._idle) > 1 else LAST_S)
                if is_due and self._remove_idle(oldest):  # another thread may have taken it
                    self.discard(oldest)
            self._shrinking.release()
            if not self._idle or not self._shrinking.acquire(blocking=False):
                return

    def close(self) -> None:
        super().close()
        self._closing.put(None)
