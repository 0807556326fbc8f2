"""Opens blocking connections in threads, so that a caller keeps its timeout and a slow handshake still succeeds."""

import contextlib
from collections import deque
from collections.abc import Callable
from contextvars import copy_context
from typing import Protocol

from .._util.clock import monotonic
from .._util.contexts import NewThread, daemon_thread, try_start_thread
from .._util.thread_queue import ThreadQueue
from ..errors import Unavailable
from . import green_sockets

LONGEST_S = 15.0
"""The timeout of the one opening that may outlive its caller."""

KEEP_S = 5.0
"""How long a connection that came too late for its caller is kept for the next one."""

MOST_THREADS = 128
"""The limit on openings under way. Each retry adds one if a function of the application hangs without a timeout."""

GRACE_S = 0.05
"""How long a caller waits beyond its timeout. The opening's own error says more than that the time is over."""


class Closable(Protocol):
    def close(self) -> None: ...


def is_refusal(error: Exception | None) -> bool:
    """Return whether an earlier opening's error holds for a later one too, as a refused password or certificate does.

    An error of the network does not, since the network may have healed.
    """
    if isinstance(error, OSError):  # which includes `Unavailable`
        return isinstance(error, ValueError)  # a certificate's error is both, and `ssl` is costly to import
    return error is not None


class _Opening[C: Closable]:
    """One attempt to connect. Its thread closes the connection unless a caller takes it."""

    def __init__(self, wake: ThreadQueue[None], dismissed: ThreadQueue[None]) -> None:
        self.wake = wake
        self.dismissed = dismissed
        self.error: Exception | None = None
        self.has_caller = True
        self.is_over = False
        self._opened: deque[C] = deque()

    def run(self, connect: Callable[[float], C], timeout_s: float) -> None:
        try:
            self._opened.append(connect(timeout_s))
            self.wake.put(None)
            self.dismissed.wait(KEEP_S)
            self.discard()
        except Exception as error:
            self.error = error
        finally:
            self.is_over = True
            self.wake.put(None)

    def take(self) -> C | None:
        with contextlib.suppress(IndexError):
            return self._opened.pop()  # one step, so that no connection is both used and closed
        return None

    def discard(self) -> None:
        if (connection := self.take()) is not None:
            connection.close()


class Opener[C: Closable]:
    """The openings of interchangeable connections to ``server``, which is its name in messages.

    One opening at a time may go on after its caller has given up. The next caller cannot tell whether that one is slow
    or lost, so it begins another, and takes the first connection. There is no mutex, since signal handlers connect too.
    A race costs an attempt. The simulator passes its own clock, queues and threads.
    """

    def __init__(
        self,
        server: str,
        *,
        may_outlive: bool = True,
        opens_python_sockets: bool = True,
        now: Callable[[], float] = monotonic,
        new_queue: Callable[[], ThreadQueue[None]] = ThreadQueue,
        new_thread: NewThread = daemon_thread,
    ) -> None:
        self._server = server
        self._may_outlive = may_outlive
        self._opens_python_sockets = opens_python_sockets
        self._now = now
        self._new_queue = new_queue
        self._new_thread = new_thread
        self._long: _Opening[C] | None = None
        self._running: set[_Opening[C]] = set()

    def open(self, connect: Callable[[float], C], timeout_s: float) -> C:
        """Return the result of ``connect(timeout_s)`` or of an earlier call. Raises its error, or `Unavailable`."""
        own = _Opening[C](self._new_queue(), self._new_queue())
        awaited = [own]
        long = self._long
        is_long = self._may_outlive and (long is None or long.is_over)
        try:
            if long is not None and not is_long and not long.has_caller:
                awaited.append(long)
                long.has_caller = True
                long.wake = own.wake
                if (connection := long.take()) is not None:
                    self.dismiss()
                    return connection
            if not self._start(own, connect, max(timeout_s, LONGEST_S) if is_long else timeout_s):
                return connect(timeout_s)
            if is_long:
                self._long = own  # only now, or an interrupt could leave one here that is never over
            connection = self._wait(awaited, timeout_s)
            self._long = None  # it may lead to a server that this connection's has replaced
            return connection
        finally:
            for opening in awaited:
                opening.has_caller = False
                opening.error = None  # its traceback would keep the caller's variables alive
                if opening is not self._long:
                    opening.dismissed.put(None)

    def _start(self, opening: _Opening[C], connect: Callable[[float], C], timeout_s: float) -> bool:
        """Run an opening with the caller's context variables. Return False if the caller has to connect itself."""
        if self._opens_python_sockets and green_sockets.are_bound_to_threads():
            return False
        if len(self._running) >= MOST_THREADS:
            raise Unavailable(f"no connection to {self._server}: {MOST_THREADS} attempts to connect have not ended")
        context = copy_context()

        def connect_counted(timeout_s: float) -> C:
            try:
                self._running.add(opening)
                return context.run(connect, timeout_s)
            finally:
                self._running.discard(opening)

        return try_start_thread(lambda: opening.run(connect_counted, timeout_s), "holdfast-opening", self._new_thread)

    def _wait(self, awaited: list[_Opening[C]], timeout_s: float) -> C:
        own = awaited[0]
        began = self._now()
        while True:
            for opening in awaited:
                if (connection := opening.take()) is not None:
                    return connection
            for opening in awaited:
                if opening.error is not None and (opening is own or is_refusal(opening.error)):
                    raise opening.error
            tried_s = self._now() - began
            if tried_s >= timeout_s:
                raise Unavailable(f"no connection to {self._server}: the server did not answer")
            own.wake.wait(timeout_s + GRACE_S - tried_s)

    def dismiss(self) -> None:
        """Close the connection that is kept for the next caller, now or as soon as it is open."""
        long, self._long = self._long, None
        if long is not None and not long.has_caller:
            long.dismissed.put(None)
            long.discard()
