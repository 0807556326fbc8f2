"""Joins the simulator's runtime to the two links of the PostgreSQL engine, as `ThreadRuntime` and asyncio's do."""

from functools import partial
from typing import Any, cast

from holdfast.engines.postgres.engine import PostgresEngine
from holdfast.lab.checkers import Verdict

from ..runtime import Mailbox
from .event_loop import EventLoop
from .postgres_client import SimulatedSystem

_METHODS = ("call", "call_many", "listen", "watch", "unwatch")


class AsyncioClient:
    """The link for asyncio, in an event loop of its own."""

    def __init__(self, engine: PostgresEngine, system: SimulatedSystem) -> None:
        link, loop = engine.async_link(system), EventLoop(system.threads, system.is_readable)
        self.inbox = link.inbox
        for name in _METHODS:
            setattr(self, name, partial(loop.run, getattr(link, name)))


class ThreadedClient:
    """The blocking link. Each task of the simulator is a thread to it.

    Only a thread that has waited before takes wakeup locks. Runs are short, so ``has_waited`` makes all do so.
    """

    def __init__(self, engine: PostgresEngine, system: SimulatedSystem, has_waited: bool, verdict: Verdict) -> None:
        self._link: Any = engine.blocking_link(system)
        self._has_waited, self._verdict = has_waited, verdict
        self._system = system
        # A renewal may open one more, and so may a listener that leases are tied to.
        self._most = engine.target.max_connections + 1 + engine.target.ends_with_connection
        self._is_probing = False
        cast(Any, self._link)._signals._probe = self._probe
        self._threads = system.threads
        self.inbox = self._link.inbox
        for name in _METHODS:
            setattr(self, name, partial(self._threads.run, getattr(self._link, name)))
        self.call = partial(self._threads.run, self._call)

    def _call(self, request: Any, timeout_s: float) -> Any:
        is_first_call = self._threads.scheduler.task.local_values.setdefault(self, request) is request
        if is_first_call and self._has_waited:
            self._link.reading.begin(None)
        outcome = self._link.call(request, timeout_s)
        self._verdict.checked += 1
        if self._system.connections > self._most + self._is_probing:
            self._report_excess()
        return outcome

    def _probe(self, channel: str | None, timeout_s: float) -> bool:
        """Note while the test notification for ``listen_url`` is sent. That opens a connection if none is idle."""
        self._is_probing = channel is not None
        try:
            return bool(self._link._probe(channel, timeout_s))
        finally:
            self._is_probing = False

    def _report_excess(self) -> None:
        """Record a violation. One too many is a kind of its own if a handshake or a cancellation outlasts its call."""
        connections = self._system.connections
        has_late_handshake = any(not opening.has_caller for opening in self._link._opener._running)
        kind = "too many"
        if connections == self._most + 1 and has_late_handshake:
            kind = "cancelled handshake" if self._system.cancellations else "late handshake"
        elif connections == self._most + 1 and self._link._pool._count_closing():
            kind = "cancellation"
        event = {"at": self._threads.scheduler.now, "what": "connections", "who": self._system.host_name}
        self._verdict.add(kind, f"{self.inbox} has {connections} connections", event)

    async def read_signals(self, mailbox: Mailbox, deadline: float) -> None:
        """Wait for a wakeup lock until the mailbox has a signal, if the running thread has one to wait for."""
        await self._threads.run(self._read, mailbox, deadline)

    def _read(self, mailbox: Mailbox, deadline: float) -> None:
        reading, now = self._link.reading, self._threads.clock.now
        if reading.begin(mailbox):
            try:
                mailbox.wake = lambda _: reading.interrupt()  # type: ignore[assignment]
                while not mailbox.signals and now() < deadline:
                    reading.wait(deadline - now())
            finally:
                mailbox.wake = None
                reading.end(mailbox)
