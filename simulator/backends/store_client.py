"""A simulated client of the replicated store.

Only the network and the clock are simulated. Reads, writes, health checks and maintenance use
holdfast's production code.
"""

from collections.abc import Mapping, Sequence
from copy import copy
from functools import partial
from random import Random
from typing import Any

from holdfast._transport.redis.nodes.connections import allowed_silence_s
from holdfast.errors import HoldfastError, OutcomeUnknown, StaleToken, Unavailable, Unsupported
from holdfast.store.client.node_time import NodeTime
from holdfast.store.data.map import Servers, StoreMap
from holdfast.store.data.requests import NodeRequest, NodeRequests, Operation, ProbeNode, Round, WriteRecords
from holdfast.store.maintenance.maintainer import StoreMaintainer
from holdfast.store.maintenance.map_cell import ChangeProgress
from holdfast.store.protocol.register import RegisterProtocol
from holdfast.store.transport.node_health import NodeHealth
from holdfast.store.transport.round_progress import RoundProgress

from ..clocks import Clock
from ..environment import Environment
from ..scheduler import Process, Wake, suspended
from .store_server import StoreServer

REFUSED_S = 0.001
"""The simulated delay, in seconds, before a client gets "connection refused" from a stopped server."""


STEP_S = 10.0
"""The timeout, in seconds, for one operation of the store's background maintenance, such as
copying data between nodes.
"""


class MapCell:
    """A simulated shared record that lists the nodes of a store.

    A client must open the record before writing to it. Doing so takes write access away from all earlier clients.
    """

    def __init__(self, map: StoreMap) -> None:
        self.map = map
        self.opened = 0


class _RoundWaiter:
    """A collector for the replies from several simulated servers. It wakes the waiting
    task whenever a reply arrives.
    """

    __slots__ = ("progress", "wake")

    def __init__(self, progress: RoundProgress) -> None:
        self.progress = progress
        self.wake: Wake | None = None

    def receive(self, name: str, answer: Any) -> None:
        """Store the answer of a server, and wake the waiting task."""
        self.progress.received(name, answer)
        if self.wake is not None:
            self.wake(None)


class StoreClient:
    """A simulated process's client for the replicated store.

    It sends reads and writes to the store's nodes. Its attribute ``maintainer`` does background work, such as
    restoring a node's lost data.
    """

    notices_lost_writes = False
    """Whether the client learns of a write that a cut has dropped, as a real one does unless its program ends first."""

    def __init__(
        self, environment: Environment, servers: Mapping[str, StoreServer], cell: MapCell, known: Servers, host: int,
        clock: Clock, random: Random, process: Process, inbox: str,
    ) -> None:  # fmt: skip
        self.inbox = inbox
        self._environment, self._servers, self._cell, self._process = environment, servers, cell, process
        self._scheduler, self._clock = environment.scheduler, clock
        self.now, self.random = clock.now, random.random
        self._steps = environment.host_steps[host]
        self._request_routes = environment.request_routes[host]
        self._reply_routes = environment.reply_routes[host]
        self._numbers = {name: number for number, name in enumerate(servers)}
        self.known = known
        self._unanswered_since: dict[str, float] = {}  # maps a node to the time of the oldest request without an answer
        self._heard_at: dict[str, float] = {}
        self._start(cell.map)

    def _start(self, map: StoreMap) -> None:
        self.health = NodeHealth(map.servers, now=self.now, random=self.random)
        self._time = NodeTime(self._clock.wall, self._clock.now)
        self.registers = RegisterProtocol(map, self.health, wall_ms=self._time.now_ms, random=self.random)
        if map.is_cache:
            self.registers.wall_us = self._time.now_us
        self.maintainer = StoreMaintainer(self)
        self.unnoticed_losses: dict[str, set[bytes]] = {}
        """For each node, the keys whose writes a cut has dropped, until the client `notices_lost_writes`."""

    def restarted(self, map: StoreMap) -> StoreClient:
        """End this client's maintenance, and return a client that knows nothing but ``map``."""
        self.maintainer.closing = True
        client = copy(self)
        client._start(map)
        return client

    # -- running reads and writes on the store's nodes

    async def run[T](self, operation: Operation[T], within_s: float) -> T:
        """Run ``operation``, such as a read or a write, on the store's nodes, and return its result.

        Wait for the nodes' replies for at most ``within_s`` seconds in total.
        """
        until = self.now() + within_s
        try:
            step = next(operation)
            while True:
                if isinstance(step, Round):
                    step = operation.send(await self._steps.take(_kind(step), self._exchange, step, until))
                else:
                    await self.refresh_map()
                    step = operation.send(self.map)
        except StopIteration as done:
            return done.value  # type: ignore[no-any-return]

    async def _exchange(self, round: Round, until: float) -> dict[str, Any]:
        """Send a batch of requests, ``round``, to several nodes of the store, and return their replies by node name.

        Wait until the batch has as many replies as it needs, such as a quorum, or until the deadline ``until``.
        """
        progress = RoundProgress(round, self.health, until)
        waiter = _RoundWaiter(progress)
        self._send(round.requests, waiter)
        while not progress.is_over() or (progress.pending and progress.is_late() and self._prolong(waiter)):
            spares = progress.hedge()
            if spares:
                self._send(spares, waiter)
                continue
            waiter.wake = wake = self._wake()
            self._clock.at(self.now() + progress.wait_s(), self._process, wake)
            await suspended()
            waiter.wake = None
        progress.finish(lambda name: self.now() - self._unanswered_since.get(name, self.now()))
        return progress.answers

    def _prolong(self, waiter: _RoundWaiter) -> bool:
        """Handle a round's timeout as the links do, and return whether the round goes on."""
        progress = waiter.progress
        allowed_s = allowed_silence_s(2 * self._environment.plan.base_s, progress.patience_s())
        for name, sent_at in list(progress.pending.items()):
            if self.now() - max(sent_at, self._heard_at.get(name, sent_at)) > allowed_s:
                self.health.failed(name)
                progress.received(name, OutcomeUnknown(f"node {name} did not answer in time"))
        if requests := progress.overtime():
            self._send(requests, waiter)
        return not progress.is_over()

    def _send(self, requests: NodeRequests, waiter: _RoundWaiter) -> None:
        """Send ``requests``, which are grouped by node name, over the simulated network.
        ``waiter`` collects the replies.
        """
        for name, some in requests.items():
            waiter.progress.sent(name)
            server, number = self._servers[name], self._numbers[name]
            if server.process is None:
                self._scheduler.at(self._scheduler.now + REFUSED_S, self._process, partial(self._refused, name), waiter)
                continue
            self._unanswered_since.setdefault(name, self.now())
            if self.notices_lost_writes:
                self._track_losses(name, some)
            call = (some, self._reply_routes[number], self._process, partial(self._answered, name, waiter))
            self._request_routes[number].carry(server.process, server.serve, call)

    def _track_losses(self, name: str, requests: Sequence[NodeRequest]) -> None:
        """Note the writes that a cut drops, and report them with the first probe that gets through.

        TCP skips no request. A real client needs a new connection for that probe, and `NodeServers.connection_lost`
        reports the writes that the old one has left unanswered.
        """
        is_cut = self._request_routes[self._numbers[name]].loss == 1.0
        for request in requests:
            if is_cut and isinstance(request, WriteRecords):
                self.unnoticed_losses.setdefault(name, set()).update(place.key for place, _ in request.records)
            elif not is_cut and isinstance(request, ProbeNode) and name in self.unnoticed_losses:
                del self.unnoticed_losses[name]
                self.health.missed_write(name)

    def _refused(self, name: str, waiter: _RoundWaiter) -> None:
        """Handle a refused connection to the stopped node ``name``.

        Mark the node as failed. Pass an `Unavailable` error to ``waiter``, which collects the nodes' replies.
        """
        trouble = Unavailable(f"node {name} refused the connection")
        self.health.failed(name)
        waiter.receive(name, trouble)

    def _answered(self, name: str, waiter: _RoundWaiter, answer: Any) -> None:
        """Handle the reply of the node ``name`` to a request. Pass it to ``waiter``, which
        collects the nodes' replies.
        """
        self._unanswered_since.pop(name, None)
        self._heard_at[name] = self.now()
        if name not in waiter.progress.pending:
            self.health.mark_alive(name)
        if isinstance(answer, HoldfastError):
            self.health.refused_write(name)
        waiter.receive(name, answer)

    def _wake(self) -> Wake:
        task = self._scheduler.running
        assert task is not None
        return Wake(task)

    # -- methods that the store's background maintenance calls

    @property
    def map(self) -> StoreMap:
        return self.registers.map

    def now_ms(self) -> int:
        return self._time.now_ms()

    async def execute[T](self, operation: Operation[T]) -> T:
        return await self.run(operation, STEP_S)

    async def sleep(self, delay_s: float) -> None:
        self._clock.at(self.now() + max(0.0, delay_s), self._process, self._wake())
        await suspended()

    async def refresh_map(self) -> None:
        await self.sleep(self._environment.plan.base_s * (1 + self.random()))
        self.use_map(self._cell.map)

    def use_map(self, map: StoreMap) -> None:
        if map.is_editable or (map.epoch, len(map.done)) > (self.map.epoch, len(self.map.done)):
            self.registers.map = map
            self.health.update(map.servers)

    def add_servers(self, servers: Servers) -> None:
        self.health.update({**self.map.servers, **servers})

    def learn_time(self, times_ms: Mapping[str, int], took_s: float) -> None:
        self._time.learn(times_ms, took_s, self.map.servers)

    def open_map_cell(self) -> OpenedMapCell:
        return OpenedMapCell(self, self._cell)

    # A link to an engine has these methods. A store has no locks, so here they raise an error.

    async def _unsupported(self, *_: Any) -> Any:
        raise Unsupported("nodes of a store have no locks")

    call = call_many = listen = watch = unwatch = _unsupported


def _kind(round: Round) -> str:
    """Return the kind of step that a round is: the class of its first request."""
    return next((type(request).__name__ for some in round.requests.values() for request in some), "")


class OpenedMapCell:
    """A client's write handle for the record that lists a store's nodes.

    The handle stops working as soon as another client opens the same record.
    """

    def __init__(self, client: StoreClient, cell: MapCell) -> None:
        cell.opened += 1
        self._opened = cell.opened
        self._client, self._cell = client, cell
        self.map = cell.map

    async def write(self, map: StoreMap, progress: ChangeProgress | None = None) -> None:
        """Save ``map`` as the store's new list of nodes. Raises `StaleToken` if another client
        has taken over write access.
        """
        await self._client.sleep(0.001 * (1 + self._client.random()))
        if self._cell.opened != self._opened:
            raise StaleToken("another client has opened the map")
        self._cell.map = self.map = map
        await self._client.sleep(0.001 * (1 + self._client.random()))
