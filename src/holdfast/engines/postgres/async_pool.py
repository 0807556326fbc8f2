"""The connections for the calls of an event loop's tasks: one, and more while the server is slow to answer them."""

import asyncio
from collections.abc import Callable
from functools import partial

from ..._transport.off_loop import off_loop
from ..._transport.opener import LONGEST_S, Opener
from ..._util.contexts import in_empty_context
from ..._util.messages import get_logger
from ...errors import Misuse
from ..common.connector import Connector
from . import growth
from .connecting import make_async
from .connection import Call, PostgresConnection
from .growth import Growth
from .links import connect_for_calls
from .shared_connection import SharedPostgresConnection, subject_of
from .system import System
from .target import Postgres

log = get_logger("holdfast.postgres")

QUEUED_S = 0.1
"""Calls queue if one has been unanswered for this long, and for longer than opening a connection took."""

LONGEST_OPENING_S = 0.5
"""A longer time for opening says nothing about the distance. It was spent on a failover, or on creating the schema."""


class AsyncPostgresPool:
    """An event loop's connections. Calls are pipelined on each, but the server commits only one of them at a time."""

    def __init__(self, target: Postgres, system: System, on_connect: Callable[[], None]) -> None:
        self._target = target
        self._on_connect = on_connect
        self._system = system
        self._growth = Growth(target, system)
        self._connector = Connector[SharedPostgresConnection]("PostgreSQL")
        self._opener: Opener[PostgresConnection] = system.opener(target.where, target.max_connections)
        self.connections: list[SharedPostgresConnection] = []
        """The oldest comes first. It receives the signals, and is never closed as a spare."""
        self._opening_s = 0.0  # how long it took to open the first connection
        self._review_timer: asyncio.TimerHandle | None = None
        self._tasks: set[asyncio.Task[None]] = set()  # they open further connections
        self._closed = False

    def choose(self, call: Call) -> SharedPostgresConnection | None:
        """Return the connection on which to send ``call``, or None if the caller has to await `first`."""
        connections = self.connections
        if len(connections) == 1:
            chosen = connections[0]
        elif not connections or any(shared.closed for shared in connections):
            return None
        else:
            # Calls for one lock stay on one connection, so that tasks join its queue in the order in which they asked.
            # Any other call goes to the connection with the fewest subjects.
            subject = subject_of(call)
            chosen = min(connections, key=lambda shared: (subject not in shared.awaited, len(shared.awaited)))
        if chosen.awaited and self._review_timer is None:
            self._review_timer = in_empty_context(chosen.loop.call_later, growth.REVIEW_S, self._review)
        return None if chosen.closed else chosen

    async def first(self, timeout_s: float) -> SharedPostgresConnection:
        """Return the oldest connection that works. Open one if there is none."""
        if self.connections and not any(shared.closed for shared in self.connections):
            return self.connections[0]
        if self._closed:
            raise Misuse("this client is closed")
        return await self._connector.connect(self._replace_lost, self._target.where, timeout_s)

    async def _replace_lost(self, timeout_s: float) -> SharedPostgresConnection:
        started = self._system.monotonic()
        # The idle connections have probably lost the server too. One with calls finds that out by itself.
        for shared in list(self.connections):
            if shared.closed or not shared.awaited:
                await shared.close()
                self._forget(shared)
        if not self.connections:
            connection = await self._connect(max(0.001, started + timeout_s - self._system.monotonic()))
            self._opening_s = min(LONGEST_OPENING_S, self._system.monotonic() - started)
            self.connections.append(SharedPostgresConnection(connection, self._system))
        return self.connections[0]

    def _forget(self, shared: SharedPostgresConnection) -> None:
        if shared in self.connections:
            self.connections.remove(shared)

    def _review(self) -> None:
        """Open and close connections. This repeats while there are further ones, or calls that may come to queue."""
        self._review_timer = None
        connections = self.connections
        if self._closed or not connections:
            return
        if not self._tasks and all(map(self._has_queue, connections)):
            for _ in range(self._growth.allowed(len(connections))):
                task = in_empty_context(
                    asyncio.create_task, self._open_another(len(connections)), name="holdfast-postgres-opening"
                )
                self._tasks.add(task)
                task.add_done_callback(self._tasks.discard)
        for shared in connections[1:]:
            if not shared.awaited and shared.quiet_s >= growth.SPARE_S:
                self._forget(shared)
                shared.end(shared.connection.unknown_outcome("the connection was closed"))
        if self._tasks or len(connections) > 1 or len(connections[0].awaited) > 1:
            self._review_timer = connections[0].loop.call_later(growth.REVIEW_S, self._review)

    def _has_queue(self, shared: SharedPostgresConnection) -> bool:
        # Calls for the same lock wait for its row on any number of connections.
        return len(shared.awaited) > 1 and shared.longest_wait_s >= max(QUEUED_S, self._opening_s)

    async def _open_another(self, open_count: int) -> None:
        try:
            connection = await self._connect(growth.OPEN_S, open_count)
        except Exception as error:  # even an error of the user's function: the open connections go on working
            log.debug("no further connection to PostgreSQL at %s: %s", self._target.where, error)
            self._growth.note_refusal()
        else:
            self.connections.append(SharedPostgresConnection(connection, self._system))

    async def _connect(self, timeout_s: float, open_count: int = 0) -> PostgresConnection:
        """Open a connection, beside ``open_count`` others."""
        made = await make_async(self._target, max(timeout_s, LONGEST_S)) if self._target.is_asynchronous else None
        prepare = partial(connect_for_calls, self._target, self._system, made=made)

        def connect() -> PostgresConnection:
            connection = self._opener.open(prepare, timeout_s) if made is None else prepare(timeout_s)
            if open_count:
                self._growth.check_room(connection, open_count)
            return connection

        # If this task is cancelled, the thread goes on, and ends by its own timeout.
        connection = await off_loop(connect, self._system.thread)
        for shared in self.connections:
            if shared.connection.life != connection.life:
                shared.fail(shared.connection.unknown_outcome("the server or the schema has changed"))
        self._on_connect()
        return connection

    def stop_opening(self) -> None:
        self._closed = True
        self._connector.close()
        self._opener.dismiss()
        if self._review_timer is not None:
            self._review_timer.cancel()
        for task in self._tasks:
            task.cancel()

    async def close(self) -> None:
        """Close all connections. Call `stop_opening` first."""
        for shared in list(self.connections):
            await shared.close()
