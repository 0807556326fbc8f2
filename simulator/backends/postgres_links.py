"""Joins the simulator's runtime to the two links of the PostgreSQL engine, as `ThreadRuntime` and asyncio's do."""

from __future__ import annotations

from functools import partial
from typing import Any

from holdfast.engines.postgres.engine import PostgresEngine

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

    Only a thread that has waited before takes turn locks. With ``has_waited`` all count as such, since runs are short.
    """

    def __init__(self, engine: PostgresEngine, system: SimulatedSystem, has_waited: bool) -> None:
        self._link: Any = engine.blocking_link(system)
        self._threads = system.threads
        self.inbox = self._link.inbox
        for name in _METHODS:
            setattr(self, name, partial(self._threads.run, getattr(self._link, name)))
        if has_waited:
            self.call = partial(self._threads.run, self._call_after_a_wait)

    def _call_after_a_wait(self, request: Any, timeout_s: float) -> Any:
        if self._threads.scheduler.task.local_values.setdefault(self, request) is request:  # the thread's first call
            self._link.reading.begin(None)
        return self._link.call(request, timeout_s)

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
