"""Calls of other threads on the listener's connection, so that a quiet client needs no other.

The listener's thread makes these calls. So it alone reads the socket, and no signal handler can lose a notification.
"""

import queue
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from ..._util.clock import SHORTEST_TIMEOUT_S
from ..._util.thread_queue import ThreadQueue
from ...errors import Unavailable
from .connection import Call, PostgresConnection
from .system import System


class _Job(NamedTuple):
    calls: Sequence[Call]
    until: float
    begins: bool
    replies: ThreadQueue[list[Any]]


class Relay:
    """The way from other threads to the thread that owns ``connection``. ``wake`` makes that thread call `serve`."""

    def __init__(self, connection: PostgresConnection, system: System, wake: Callable[[], None]) -> None:
        self._connection = connection
        self._system = system
        self._wake = wake
        self._owner: int | None = None
        self._jobs: deque[_Job] = deque()

    def wake(self) -> None:
        self._wake()

    def own(self) -> None:
        """Make the calling thread the owner."""
        self._owner = self._system.thread_id()

    def exchange(self, calls: Sequence[Call], timeout_s: float, begins: bool) -> list[Any]:
        """Have the owner run `PostgresConnection.exchange`, and return its replies."""
        connection = self._connection
        if self._system.thread_id() == self._owner:
            # A finalizer has interrupted the owner, and would wait for itself. Its retry gets another connection.
            connection.close()
        job = _Job(calls, self._system.monotonic() + timeout_s, begins, self._system.queue())
        self._jobs.append(job)
        self.wake()
        if connection.closed:  # read after the append, because the owner may have left in between
            self.refuse_jobs()
        try:
            return job.replies.get(timeout_s)
        except queue.Empty:
            connection.close()
            return [connection.unknown_outcome(f"no reply within {timeout_s:.1f} s")] * len(calls)

    def serve(self) -> None:
        """Make the oldest call that waits. Only the owner may call this."""
        if (job := self._next_job()) is None:
            return
        left_s = max(SHORTEST_TIMEOUT_S, job.until - self._system.monotonic())
        job.replies.put(self._connection.exchange(job.calls, left_s, job.begins, is_owner=True))

    @property
    def has_jobs(self) -> bool:
        return bool(self._jobs)

    def refuse_jobs(self) -> None:
        """Answer the calls that have not been sent, once the connection is closed."""
        lost = Unavailable(f"the connection to PostgreSQL at {self._connection.where} was lost before this call")
        while (job := self._next_job()) is not None:
            job.replies.put([lost] * len(job.calls))

    def _next_job(self) -> _Job | None:
        try:
            return self._jobs.popleft()  # one step, so that no job is both sent and refused
        except IndexError:
            return None
