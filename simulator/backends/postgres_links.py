"""Joins the simulator's runtime to the two links of the PostgreSQL engine, as `ThreadRuntime` and asyncio's do."""

from __future__ import annotations

from functools import partial
from typing import Any

from holdfast.engines.postgres.engine import PostgresEngine
from holdfast.lab.checkers import Verdict

from ..runtime import Mailbox
from .event_loop import EventLoop
from .postgres_client import SimulatedSystem

ABANDONED_S = 2.0
"""How long the connection of a wait that was given up may stay out of its pool: a wait and a round trip."""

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

    Only a thread that has waited before takes turn locks. With ``has_waited`` all count as such, since runs are short.
    """

    def __init__(self, engine: PostgresEngine, system: SimulatedSystem, has_waited: bool, verdict: Verdict) -> None:
        self._link: Any = engine.blocking_link(system)
        self._has_waited, self._verdict = has_waited, verdict
        self._abandoned_at: dict[object, float] = {}
        self._threads = system.threads
        self.inbox = self._link.inbox
        for name in _METHODS:
            setattr(self, name, partial(self._threads.run, getattr(self._link, name)))
        self.call = partial(self._threads.run, self._call)

    def _call(self, request: Any, timeout_s: float) -> Any:
        is_first_call = self._threads.scheduler.task.local_values.setdefault(self, request) is request
        if is_first_call and self._has_waited:
            self._link.reading.begin(None)
        began = self._note_abandoned()
        outcome = self._link.call(request, timeout_s)
        self._note_abandoned()
        self._verdict.checked += 1
        if any(at + ABANDONED_S < began for at in self._abandoned_at.values()):
            self._verdict.add("pool shrinks", f"{self.inbox} keeps a connection for a wait that it gave up long ago")
        return outcome

    def _note_abandoned(self) -> float:
        """Note since when each connection has been busy with a wait that was given up, and return the time."""
        now = self._threads.clock.now()
        self._abandoned_at = {one: self._abandoned_at.get(one, now) for one in self._link.reading._busy}
        return now

    async def read_signals(self, mailbox: Mailbox, deadline: float) -> None:
        """Wait for a turn lock until the mailbox has a signal, if the running thread has one to wait for."""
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
                self._note_abandoned()
