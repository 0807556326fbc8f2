"""The servers of a day in virtual time, with the public `ShardedStore` on top of them.

Only its connections, threads and clocks are replaced. A call runs the scheduler until it has ended, so the maintenance
of all processes goes on meanwhile. In `SimulatedServers.race`, several calls are under way at once.
"""

import math
import sys
from collections.abc import Callable, Coroutine, Generator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from random import Random
from typing import Any, cast
from unittest.mock import patch

from holdfast import ShardedStore
from holdfast._transport.connection_pool import IDLE_S
from holdfast._transport.redis.nodes.connections import allowed_silence_s
from holdfast.errors import HoldfastError, OutcomeUnknown, Unavailable
from holdfast.store.client import blocking, lifetime, running, state
from holdfast.store.data.map import StoreMap, static_id
from holdfast.store.data.requests import NodeRequest, NodeRequests, Operation, ProbeNode, Round, WriteRecords
from holdfast.store.node.node import ITSELF
from holdfast.store.transport.round_progress import RoundProgress
from holdfast.store.transport.servers import CONNECT_S, NodeServers

from ..backends.store_server import StoreServer
from ..clocks import EPOCH_S, Clock
from ..scheduler import Process, Scheduler, Task, Wake, suspended
from .cache_drawing import EVICT, FLUSH, HANG, NAMES, RESTART, RESTORE, RESUME, SAVE, STOP, Day
from .callers import Callers
from .race_drawing import RaceDay

ROUND_TRIP_S = 0.0004

PARTITIONS = 32
"""Fewer than a real cache has, since maintenance goes through all of them."""


class _Server(StoreServer):
    """A node that takes snapshots only when it is told to, and that can hang and evict."""

    def __init__(self, scheduler: Scheduler, clock: Clock, name: str, *, evicts: bool) -> None:
        super().__init__(scheduler, clock, name, synced=False)
        self._policy = "allkeys-lru" if evicts else ""
        self._has_evicted = False
        self.backlog: list[Callable[[], None]] | None = None
        """What has arrived while the server hangs."""

    def _save_if_due(self) -> None:
        pass

    def undergo(self, event: str, random: Random) -> None:
        if event in (STOP, RESTART, RESTORE) and self.process is not None:
            self.stop(wipe=False)
            self.backlog = None
            self._has_evicted = False
        if event == RESTART:
            self.wipe()
        if event in (RESTART, RESTORE):
            self.start()
        elif event == SAVE:
            self._save()
        elif event == FLUSH:
            self.wipe()
        elif event == EVICT:
            self._evict(random)
        elif event == HANG:
            self.backlog = []
        elif event == RESUME:
            backlog, self.backlog = self.backlog, None
            for act in backlog or ():
                act()

    def _evict(self, random: Random) -> None:
        """Drop a share of all keys. Only the marker is in such constant use that it stays."""
        self._has_evicted = True
        share = random.choice((0.2, 0.5, 1.0))
        for space in self._disk.spaces():
            for key, _ in self._disk.scan(space, 0, self._disk.count(space))[1]:
                if (space, key) != (ITSELF, b"node") and random.random() < share:
                    self._disk.drop(space, key)

    def answers(self, requests: Sequence[NodeRequest]) -> list[Any]:
        return [self._with_policy(request, self._do(request)) for request in requests]

    def _with_policy(self, request: NodeRequest, reply: Any) -> Any:
        is_probe = isinstance(request, ProbeNode)
        return reply._replace(evicts=self._policy, is_evicting=self._has_evicted) if is_probe else reply


class _Exchange:
    """A round, and the task that waits for it."""

    def __init__(self, progress: RoundProgress, scheduler: Scheduler) -> None:
        self.progress = progress
        self._scheduler = scheduler
        self._process = scheduler.task.process
        self.wake: Wake | None = None

    def receive(self, name: str, answer: Any) -> None:
        self.progress.received(name, answer)
        if self.wake is not None:
            # Another task may have found the connection broken, and tasks must not run inside each other.
            self._scheduler.at(self._scheduler.now, self._process, self.wake)


class _Connection:
    """A connection to one run of a server. Requests wait in ``unsent`` until the server has answered the greeting."""

    def __init__(self, server_process: Process | None) -> None:
        self.server_process = server_process
        self.is_open = False
        self.error = ""
        """Why the connection could not be opened. Only a round learns of that, which may be much later."""
        self.unsent: list[tuple[_Exchange, Sequence[NodeRequest]]] = []
        self.unanswered: list[tuple[_Exchange, Sequence[NodeRequest]]] = []
        self.heard_at = 0.0
        self.last_arrival_at = 0.0

    @property
    def has_lost_server(self) -> bool:
        return self.server_process is not None and self.server_process.dead


class _Link:
    """The connections of one process, which follow the steps of `StoreLink`."""

    def __init__(self, world: SimulatedServers, servers: NodeServers, _newer_map: object) -> None:
        self.process = Process()
        self._world = world
        self._scheduler = world.scheduler
        self._servers = servers
        self._connections: dict[str, _Connection] = {}
        self._rounds = 0  # that are under way
        self._used_at = 0.0
        self._caller: Task | None = None

    def run[T](self, operation: Operation[T], until: float) -> T:
        return self._world.finish(self.process, self._call(operation, until))

    async def _call[T](self, operation: Operation[T], until: float) -> T:
        self._caller = self._scheduler.task
        return await self.perform(operation, until)

    async def perform[T](self, operation: Operation[T], until: float) -> T:
        try:
            step = next(operation)
            while True:
                assert isinstance(step, Round), "a list in code has no later epoch"
                step = operation.send(await self._exchange(step, until))
        except StopIteration as done:
            return cast(T, done.value)

    @property
    def last_arrival_at(self) -> float:
        """The time by which all requests so far reach their servers."""
        return max(connection.last_arrival_at for connection in self._connections.values())

    def close(self) -> None:
        self._scheduler.kill(self.process)

    async def _exchange(self, round: Round, until: float) -> dict[str, Any]:
        if self._scheduler.now - self._used_at >= IDLE_S:
            self._drop_closed()  # the pool checks only connections that have been idle
        progress = RoundProgress(round, self._servers.health, until)
        exchange = _Exchange(progress, self._scheduler)
        self._rounds += 1
        await self._begin(exchange, round.requests)
        self._notice_failures()
        while not progress.is_over() or (progress.pending and progress.is_late() and self._prolong(exchange)):
            if requests := progress.hedge():
                self._send(exchange, requests)
                continue
            exchange.wake = Wake(self._scheduler.task)
            self._after(progress.wait_s() + 1e-9, partial(exchange.wake, None))
            await suspended()
        progress.finish(self._silent_s)
        self._rounds -= 1
        self._used_at = self._scheduler.now
        return progress.answers

    async def _begin(self, exchange: _Exchange, requests: NodeRequests) -> None:
        """Send the first requests of a round. In a call, the process may stand still before and after each."""
        is_call = self._scheduler.task is self._caller
        pauses_s = iter(self._world.draw_pauses_s(len(requests) + 1) if is_call else ())
        for name, some in requests.items():
            await self._stand_still(next(pauses_s, 0.0))
            self._send(exchange, {name: some})
        await self._stand_still(next(pauses_s, 0.0))

    async def _stand_still(self, pause_s: float) -> None:
        if pause_s:
            self._scheduler.pause(self.process)
            self._scheduler.at(self._scheduler.now + pause_s, None, self._resume, Wake(self._scheduler.task))
            await suspended()

    def _resume(self, wake: Wake) -> None:
        # `Scheduler.resume` would shuffle the replies of a connection.
        backlog = self.process.backlog or []
        self.process.backlog = None
        for act, argument in (*backlog, (wake, None)):
            act(argument)

    def _prolong(self, exchange: _Exchange) -> bool:
        progress = exchange.progress
        self._notice_failures()
        allowed_s = allowed_silence_s(ROUND_TRIP_S, progress.patience_s())
        for name in list(progress.pending):
            if self._silent_s(name) > allowed_s:
                self._lose(name)
        if requests := progress.overtime():
            self._send(exchange, requests)
        return not progress.is_over()

    def _silent_s(self, name: str) -> float:
        connection = self._connections.get(name)
        return self._scheduler.now - connection.heard_at if connection and connection.unanswered else 0.0

    def _drop_closed(self) -> None:
        for name, connection in list(self._connections.items()):
            if connection.is_open and connection.has_lost_server:
                self._lose(name)

    def _notice_failures(self) -> None:
        self._drop_closed()
        for name, connection in list(self._connections.items()):
            if why := connection.error or ("Connection reset by peer" if connection.has_lost_server else ""):
                del self._connections[name]
                self._servers.connect_failed(name, Unavailable(why))
                for exchange, _ in connection.unsent:
                    exchange.receive(name, Unavailable(f"node {name}: {why}"))

    def _lose(self, name: str) -> None:
        error = OutcomeUnknown(f"node {name}: the connection was lost")
        unanswered = self._connections.pop(name).unanswered
        self._servers.connection_lost(name, self._servers.generations[name], error, unanswered)
        for exchange, requests in unanswered:
            if any(isinstance(request, WriteRecords) for request in requests):
                self._servers.health.missed_write(name)
            exchange.receive(name, error)

    def _send(self, exchange: _Exchange, requests: NodeRequests) -> None:
        for name, some in requests.items():
            connection = self._connections.get(name) or self._connect(name)
            if connection.is_open:
                self._write(name, connection, exchange, some)
            else:
                exchange.progress.connecting(name, some)
                connection.unsent.append((exchange, some))

    def _connect(self, name: str) -> _Connection:
        connection = self._connections[name] = _Connection(self._world.servers[name].process)
        if connection.server_process is None:
            self._after(ROUND_TRIP_S, partial(self._fail_to_connect, connection, "Connection refused"))
        else:
            self._carry(name, lambda: None, lambda _: self._connected(name, connection))
            self._after(CONNECT_S, partial(self._fail_to_connect, connection, "timed out"))
        return connection

    def _connected(self, name: str, connection: _Connection) -> None:
        if self._connections.get(name) is connection and not connection.error:
            connection.is_open = True
            for exchange, requests in connection.unsent:
                if name in exchange.progress.pending:
                    self._write(name, connection, exchange, requests)

    def _fail_to_connect(self, connection: _Connection, why: str) -> None:
        if not connection.is_open:
            connection.error = why
            if self._rounds:
                self._notice_failures()

    def _write(self, name: str, connection: _Connection, exchange: _Exchange, requests: Sequence[NodeRequest]) -> None:
        exchange.progress.sent(name)
        if not connection.unanswered:
            connection.heard_at = self._scheduler.now
        connection.unanswered.append((exchange, requests))
        execute = partial(self._world.servers[name].answers, requests)
        self._carry(name, execute, partial(self._read, name, connection))

    def _read(self, name: str, connection: _Connection, answers: list[Any]) -> None:
        if self._connections.get(name) is connection:
            exchange, _ = connection.unanswered.pop(0)
            connection.heard_at = self._scheduler.now
            if name not in exchange.progress.pending:
                self._servers.health.mark_alive(name)
            exchange.receive(name, answers)

    def _carry[T](self, name: str, execute: Callable[[], T], receive: Callable[[T], None]) -> None:
        """Have a server ``execute`` a message, and pass the result to ``receive``."""
        server = self._world.servers[name]
        connection = self._connections[name]

        def arrive(_: object = None) -> None:
            if server.backlog is None:
                self._after(ROUND_TRIP_S / 2, partial(receive, execute()))
            else:
                server.backlog.append(arrive)

        arrival_at = self._scheduler.now + ROUND_TRIP_S / 2 + self._world.draw_delay_s()
        connection.last_arrival_at = max(connection.last_arrival_at, arrival_at)  # no message overtakes another
        self._scheduler.at(connection.last_arrival_at, connection.server_process, arrive)

    def _after(self, delay_s: float, act: Callable[[], object]) -> None:
        self._scheduler.at(self._scheduler.now + delay_s, self.process, lambda _: act())


class _RunningStore(running.RunningStore):
    """A store whose threads are tasks of the scheduler."""

    def __init__(self, world: SimulatedServers, *arguments: Any) -> None:
        self._world = world
        super().__init__(*arguments)

    def _start_thread(self, what: str, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        Task(self._world.scheduler, cast(_Link, self.link).process, work())

    async def execute[T](self, operation: Operation[T]) -> T:
        return await self._wait_for(cast(_Link, self.link).perform(operation, self.now() + state.BACKGROUND_S))

    async def sleep(self, delay_s: float) -> None:
        await self._wait_for(self._world.scheduler.rest(max(0.0, delay_s)))

    async def _wait_for[T](self, work: Coroutine[Any, Any, T]) -> T:
        is_in_call = self._world.scheduler.running is None
        return self._world.finish(cast(_Link, self.link).process, work) if is_in_call else await work


class SimulatedServers:
    """The `Servers` of a day in virtual time."""

    def __init__(self, day: Day | RaceDay) -> None:
        self.scheduler = Scheduler()
        self.random = Random(f"{day.seed}:servers")
        self.clock = Clock(self.scheduler, 1.0, 0.0, EPOCH_S)
        self.servers = {name: _Server(self.scheduler, self.clock, name, evicts=day.evicts) for name in NAMES}
        self.draw_pauses_s: Callable[[int], Sequence[float]] = lambda _: ()
        """Returns this many pauses for a round of a call: one before each send, and one after the last."""
        self.draw_delay_s: Callable[[], float] = lambda: 0.0
        """Returns how much longer than usual a request takes to reach its server."""
        self._callers = Callers(self.scheduler)

    def now(self) -> float:
        return self.scheduler.now

    def sleep(self, delay_s: float) -> None:
        self.finish(Process(), self.scheduler.rest(delay_s))

    def undergo(self, event: str, name: str) -> None:
        self.servers[name].undergo(event, self.random)

    def open_cache(self, names: str, *, keep: bool, fail_fast: bool) -> ShardedStore:
        cache = ShardedStore.cache({name: f"redis://{name}" for name in names}, keep=keep, fail_fast=fail_fast)
        smaller = replace(cast(StoreMap, cache._map), partitions=PARTITIONS)
        cache._map = replace(smaller, store=static_id(smaller))
        return cache

    def ask_plainly(self, name: str, timeout_s: float) -> tuple[bool, float]:
        server = self.servers[name]
        return (server.process is not None, ROUND_TRIP_S) if server.backlog is None else (False, timeout_s)

    def last_arrival_at(self, cache: ShardedStore) -> float:
        """Return the time by which all requests that ``cache`` has sent so far reach their servers."""
        assert cache._running is not None
        return cast(_Link, cache._running.link).last_arrival_at

    def race(self, programs: Sequence[Callable[[], None]]) -> None:
        """Run blocking programs side by side, until all have ended."""
        self._callers.run(programs)

    def finish[T](self, process: Process, work: Coroutine[Any, Any, T]) -> T:
        """Run all processes until ``work`` has ended, and return its result."""
        if self._callers.current is not None:
            return self._callers.current.wait_for(process, work)
        results: list[T] = []
        errors: list[HoldfastError] = []

        async def run() -> None:
            try:
                results.append(await work)
            except HoldfastError as error:
                errors.append(error)
            self.scheduler.stopped = True

        Task(self.scheduler, process, run())
        self.scheduler.stopped = False
        self.scheduler.run(math.inf)
        if errors:
            raise errors[0]
        return results[0]


def _raise_again(*_: object) -> None:
    """End the day with the error that has stopped a maintenance. A real process would only log it."""
    raise cast(BaseException, sys.exception())


@contextmanager
def simulated_servers(day: Day | RaceDay) -> Generator[SimulatedServers]:
    """Let each `ShardedStore` that is opened in this block use simulated servers."""
    world = SimulatedServers(day)
    replacements = (
        (lifetime, "RunningStore", partial(_RunningStore, world)),
        (running, "StoreLink", partial(_Link, world)),
        (blocking, "monotonic", world.now),
        (state, "monotonic", world.now),
        (state, "now", world.now),
        (state, "wall", world.clock.wall),
        (state, "chance", world.random),
        (state.log, "exception", _raise_again),
    )
    with ExitStack() as stack:
        for module, name, replacement in replacements:
            stack.enter_context(patch.object(module, name, replacement))
        yield world
