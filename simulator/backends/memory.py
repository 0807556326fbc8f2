"""The engine in memory as a server: the model that the other engines are held against."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from random import Random
from typing import Any, ClassVar, cast

from holdfast.continuity import Continuity
from holdfast.contract import Request
from holdfast.engines.common.queue_change import QueueChange, QueueTime
from holdfast.engines.memory import CAPABILITIES, MemoryEngine
from holdfast.errors import HoldfastError, OutcomeUnknown, Unavailable
from holdfast.model import Snapshot

from ..clocks import Clock
from ..environment import Environment
from ..scheduler import Process
from .single_server import SingleServer, Wire


class Memory(SingleServer):
    """A server that runs the engine in memory. Its leases follow the monotonic clock, and its tokens the wall clock."""

    name = "memory"
    capabilities = CAPABILITIES
    faults: ClassVar[tuple[str, ...]] = ("halt", "bounce", "wall", "hang up")
    wild_faults: ClassVar[tuple[str, ...]] = ("forget", "failover", "failover", "server drift", "server leap")
    Engine: ClassVar[type[MemoryEngine]] = MemoryEngine

    def __init__(self, environment: Environment) -> None:
        super().__init__(environment)
        self._engine = engine = self.Engine(self.clock.now, lambda: self.wall() * 1e6)
        engine.inboxes, engine.watchers = self.inboxes, self.watchers
        self._copies = {0: (engine.queues, engine.tombstones, engine.last_token)}

    def connect(self, host: int, clock: Clock, random: Random, process: Process, inbox: str) -> tuple[Any, Any]:
        if not self.environment.plan.has("failover", "rollback"):
            return self._engine, MemoryLink(self, host, clock, process, inbox)
        # The engine as it ships cannot fail over, so it has no `Continuity`. Without one, a client repeats no release.
        continuity = Continuity(clock.now)
        return ClientsEngine(self._engine, continuity), MemoryLink(self, host, clock, process, inbox, continuity)

    def execute(self, host: int, do: Callable[[], Any]) -> Any:
        self._switch_to(self.copy_of(host))
        return do()

    def _switch_to(self, copy: int) -> None:
        """Put the data of a copy into the one engine, to which the requests of all clients are bound."""
        engine = self._engine
        self._copies[self.serving] = engine.queues, engine.tombstones, engine.last_token
        engine.queues, engine.tombstones, engine.last_token = self._copies[copy]
        self.serving = copy

    def forget(self) -> None:
        self._switch_to(self.primary)
        self._engine.last_token = 0
        self._engine.queues.clear()
        self._engine.tombstones.clear()

    def replicate(self, source: int, target: int) -> None:
        self._switch_to(source)
        engine = self._engine
        self._copies[target] = engine.queues.copy(), engine.tombstones.copy(), engine.last_token

    def save_cells(self) -> Callable[[], None]:
        saved = {name: replace(cell, entries=cell.entries.copy()) for name, cell in self._engine.cells.items()}

        def restore() -> None:
            self._engine.cells = saved

        return restore

    def queues(self) -> Iterator[Snapshot]:
        self._switch_to(self.primary)
        now = self.clock.now()
        for queue in self._engine.queues.values():
            yield QueueChange(queue, queue.turnstile, QueueTime(now, 0.0)).look()

    def cell(self, name: str) -> bytes | None:
        value: bytes | None = _function_of(self._engine.read(name, ()))().value
        return value


class ClientsEngine:
    """The one engine to which all requests are bound, with the `Continuity` of one client."""

    def __init__(self, engine: MemoryEngine, continuity: Continuity) -> None:
        self._engine = engine
        self.continuity = continuity

    def __getattr__(self, name: str) -> Any:
        return getattr(self._engine, name)


class MemoryLink(Wire):
    """The link of a client. A request of this engine is a function, which the server calls."""

    async def call[T](self, request: Request[T], timeout_s: float) -> T:
        return request.parse(await self.send(request.op, _function_of(request), timeout_s))

    async def call_many[T](self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        if not requests:
            return []
        try:
            outcomes = await self.send(requests[0].op, partial(_each, requests), timeout_s)
        except (OutcomeUnknown, Unavailable) as error:
            return [error] * len(requests)
        return [
            outcome if isinstance(outcome, Exception) else request.parse(outcome)
            for request, outcome in zip(requests, outcomes, strict=True)
        ]


def _function_of(request: Request[Any]) -> Callable[[], Any]:
    return cast("Callable[[], Any]", request.body)


def _each(requests: Sequence[Request[Any]]) -> list[Any]:
    """Execute several requests on the server, and return a result or an error for each."""
    outcomes: list[Any] = []
    for request in requests:
        try:
            outcomes.append(_function_of(request)())
        except HoldfastError as error:
            outcomes.append(error)
    return outcomes
