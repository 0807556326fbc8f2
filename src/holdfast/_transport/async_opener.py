"""Opens connections for an event loop, so that a slow handshake still succeeds.

If a handshake's caller runs out of time, the handshake goes on, and the next caller takes it over. It may be dead
rather than slow, so that caller also begins a short one, and uses whichever succeeds first.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable
from typing import Protocol

from .._util.clock import monotonic
from .._util.secret_url import hide_variables
from .opener import KEEP_S, LONGEST_S, is_refusal

DIAL_SHARE = 0.9
"""The share of a caller's time for the look-up and the TCP connection. In the rest, the caller learns which failed."""


class SharedConnection(Protocol):
    lost: asyncio.Future[None]

    @property
    def closed(self) -> bool: ...

    def close(self) -> None: ...

    def abandon(self) -> None: ...


type Connect[S, C: SharedConnection] = Callable[[S, float, float], Awaitable[C]]
"""Takes a server, the seconds in which it has to accept the connection, and the seconds for the whole handshake."""


class _Handshake[S, C: SharedConnection]:
    """One attempt to open a connection."""

    def __init__(self, connect: Connect[S, C], server: S, timeout_s: float, handshake_s: float) -> None:
        self.server = server
        self.connection: C | None = None
        self.error: Exception | None = None
        self._opened_at = math.inf
        self.task = asyncio.create_task(self._run(connect, timeout_s, handshake_s), name="holdfast-handshake")

    async def _run(self, connect: Connect[S, C], timeout_s: float, handshake_s: float) -> None:
        try:
            self.connection = await connect(self.server, timeout_s, handshake_s)
            self._opened_at = monotonic()
        except Exception as error:
            self.error = error

    def may_serve(self) -> bool:
        has_failed = self.task.done() and (self.connection is None or self.connection.closed)
        return not has_failed and monotonic() < self._opened_at + KEEP_S

    def take(self) -> C | None:
        connection, self.connection = self.connection, None
        return connection

    def drop(self) -> None:
        """End the attempt, and close its connection unless that was taken."""
        self.task.cancel()
        if self.connection is not None:
            self.connection.close()


class AsyncOpener[S, C: SharedConnection]:
    """The handshakes of one link that have outlived their callers. ``timed_out`` makes the error of a timeout."""

    def __init__(self, connect: Connect[S, C], timed_out: Callable[[S], Exception]) -> None:
        self._connect = connect
        self._timed_out = timed_out
        self._left: list[_Handshake[S, C]] = []
        self._running: set[asyncio.Task[None]] = set()
        self._is_closed = False

    @hide_variables
    async def open(self, server: S, timeout_s: float) -> C:
        """Return a new connection within ``timeout_s``. Raises what ``connect`` does."""
        until = monotonic() + timeout_s
        earlier = self._take_over(server)
        connection = earlier.take() if earlier else None
        if connection is not None:
            return connection
        dial_s = timeout_s * DIAL_SHARE
        own = _Handshake(self._connect, server, dial_s, dial_s if earlier else max(timeout_s, LONGEST_S))
        self._running.add(own.task)
        own.task.add_done_callback(self._running.discard)
        patient = earlier or own
        try:
            while (connection := patient.take() or own.take()) is None:
                for error in (patient.error, own.error):
                    if error is not None and is_refusal(error):
                        raise error
                if own.task.done() or monotonic() >= until:
                    # The patient one has got further, for example to a certificate that is not trusted.
                    raise patient.error or own.error or self._timed_out(server)
                running = [task for task in (patient.task, own.task) if not task.done()]
                await asyncio.wait(running, timeout=until - monotonic(), return_when=asyncio.FIRST_COMPLETED)
            return connection
        finally:
            if own is not patient:
                own.drop()
            # This holds for a cancellation too, which may be the time limit of a caller further up.
            if connection is None and not self._is_closed and patient.may_serve():
                self._left.append(patient)
            else:
                patient.drop()

    def _take_over(self, server: S) -> _Handshake[S, C] | None:
        for oldest in self._left.copy():
            if not oldest.may_serve():
                self._left.remove(oldest)
                oldest.drop()
            elif oldest.server == server:
                self._left.remove(oldest)
                return oldest
        return None

    async def close(self) -> None:
        """End all handshakes, and close the connections that nobody has taken."""
        self._is_closed = True
        for task in self._running:
            task.cancel()
        for handshake in self._left:
            handshake.drop()
        closing = [handshake.connection.lost for handshake in self._left if handshake.connection is not None]
        if ending := [*self._running, *closing]:
            await asyncio.wait(ending)

    def abandon(self) -> None:
        for handshake in self._left:
            if handshake.connection is not None:
                handshake.connection.abandon()
