"""How a client receives notifications: on a listening connection or, where a pooler prevents that, by polling."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Generator
from typing import Any

from ... import model
from ...contract import Deliver, Request
from ...errors import Misuse, Unavailable
from ...model import Signal, State
from .listener import PostgresListener, Probe
from .system import System
from .target import Postgres

POLL_S = 0.2
"""How often a client checks the locks for which it waits, if it gets no notifications."""


class SignalPoller:
    """A background thread that stands in for PostgreSQL notifications (LISTEN/NOTIFY) when they cannot reach a client.

    Several times a second, it makes the client ask the server whether its locks have been granted or lost.
    """

    def __init__(self, system: System, resync: Callable[[], None]) -> None:
        self.resync = resync
        self._closing = system.event()
        system.thread(self._run, "holdfast-postgres-polling").start()

    def _run(self) -> None:
        while not self._closing.wait(POLL_S):
            self.resync()

    def close(self) -> None:
        self._closing.set()


class SignalSource:
    """A client's source of notifications about changes to its locks. It uses PostgreSQL's LISTEN/NOTIFY where
    possible, and polling otherwise.
    """

    # Polling is needed if the client can reach PostgreSQL only through a connection pooler that does
    # not forward NOTIFY messages.

    def __init__(self, target: Postgres, system: System, inbox: str, probe: Probe) -> None:
        self._system = system
        self._target = target
        self._inbox = inbox
        self._probe = probe
        # Never take this mutex in the main thread, where a signal handler could deadlock on it. Pass any function that
        # takes the mutex to `in_own_thread`, which runs it in a helper thread.
        self._lock = system.lock()
        self._listener: PostgresListener | None = None
        self._poller: SignalPoller | None = None
        # With the option `ends_with_connection`, a client loses its locks when its LISTEN connection breaks. This set
        # holds the ids of the lock requests that would be affected.
        self._tied: set[str] = set()

    def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float) -> bool:
        """Start to receive notifications about locks, and pass them to ``deliver``.

        The callback ``resync`` is called whenever notifications may have been missed.
        """
        if self.replace_callbacks(deliver, resync):
            return False
        return self._system.in_own_thread(functools.partial(self._listen, deliver, resync, timeout_s))

    def _listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float) -> bool:
        with self._connecting(timeout_s) as left_s:
            if self.replace_callbacks(deliver, resync):
                return False
            if self._listener is None and self._has_to_poll(left_s):
                self._poller = SignalPoller(self._system, resync)
                return True
            listener = self._connected(left_s)
            listener.deliver, listener.resync = deliver, resync
            return True

    def replace_callbacks(self, deliver: Deliver, resync: Callable[[], None]) -> bool:
        """Replace the callbacks of a running listener: ``deliver`` gets each notification, and ``resync`` is called
        when some may have been missed. Return False if nothing is listening yet.
        """
        if self._poller is not None:
            self._poller.resync = resync
            return True
        listener = self._listener
        if listener is None or listener.deliver is None:
            return False
        listener.deliver, listener.resync = deliver, resync
        return True

    def _has_to_poll(self, timeout_s: float) -> bool:
        """Return whether this client must poll, because PostgreSQL notifications cannot reach it.

        That is the case if all its connections go through a pooler such as PgBouncer, which does not reliably forward
        notifications. The test for a pooler may take up to ``timeout_s`` seconds.
        """
        return not self._target.listens_elsewhere and self._probe(None, timeout_s)

    def _connected(self, timeout_s: float) -> PostgresListener:
        """Return the connection that receives notifications. Open it if necessary."""
        if self._listener is None:
            listener = PostgresListener(self._target, self._system, self._inbox)
            try:
                listener.on_disconnect = self._report_unsure_claims
                listener.start(self._probe, timeout_s)
            except BaseException:
                listener.close()
                raise
            self._listener = listener
        return self._listener

    @contextlib.contextmanager
    def _connecting(self, timeout_s: float) -> Generator[float]:
        """A context manager that lets one thread at a time connect to the server."""
        # The `with` block receives the number of seconds that are left of `timeout_s`.
        until = self._system.monotonic() + timeout_s
        if not self._lock.acquire(timeout=timeout_s):
            raise Unavailable(
                f"could not open the connection for notifications to PostgreSQL at {self._target.where} within "
                f"{timeout_s:.1f} s"
            )
        try:
            yield max(0.001, until - self._system.monotonic())
        finally:
            self._lock.release()

    def watch(self, channel: str, address: str, timeout_s: float) -> None:
        """Subscribe to the PostgreSQL notification ``channel``, so that this client is told whenever a client joins or
        leaves the lock queue at ``address``.
        """
        if self._poller is not None:
            return
        if self._listener is None:
            raise Misuse("listen() must be called before watch(), to set the function that receives the notifications")
        self._listener.add(channel, address, timeout_s)

    def unwatch(self, channel: str) -> None:
        if self._listener is not None:
            self._listener.remove(channel)

    # The following methods implement the option ``ends_with_connection``, with which this client's locks are released
    # when its LISTEN connection closes.

    @property
    def is_connected(self) -> bool:
        return self._listener is not None and self._listener.connected.is_set()

    def tie(self, timeout_s: float) -> None:
        """Make sure that the PostgreSQL connection on which this client receives notifications is open and ready.

        With the option ``ends_with_connection``, the client's leases are tied to this
        connection: they end when it does.
        """
        self._system.in_own_thread(functools.partial(self._tie, timeout_s))

    def _tie(self, timeout_s: float) -> None:
        with self._connecting(timeout_s) as left_s:
            if not self._connected(left_s).connected.wait(left_s):
                raise Unavailable(
                    f"could not reopen the notification connection to PostgreSQL at {self._target.where} "
                    f"within {left_s:.1f} s; this client cannot hold leases without that connection"
                )

    def note(self, request: Request[Any], outcome: Any) -> None:
        """Update the set of locks that this client would lose if its PostgreSQL connection broke.

        ``request`` has just finished with ``outcome``. Do nothing unless the option ``ends_with_connection`` is on.
        """
        if self._target.ends_with_connection and request.op in ("enter", "leave"):
            claim = request.body[1][1].decode()
            if request.op == "enter" and outcome.state in (State.ADMITTED, State.WAITING):
                self._tied.add(claim)
            else:
                self._tied.discard(claim)

    def _report_unsure_claims(self) -> None:
        """Warn the client that its leases may have ended, because the database connection that
        they are tied to was lost.
        """
        if self._listener is not None and self._listener.deliver is not None:
            for claim in list(self._tied):
                self._listener.deliver(Signal(model.UNSURE, claim))

    def close(self) -> None:
        if self._listener is not None:
            self._listener.close()
        if self._poller is not None:
            self._poller.close()

    def abandon(self) -> None:
        """Drop the connections that a forked child process inherited. The parent process can still use them."""
        if self._listener is not None:
            self._listener.abandon()
