"""Simulates the servers (nodes) of a replicated store, and creates the clients that use them.

Reads, writes, health checks, maintenance and the moving of data between nodes all use holdfast's production code.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from random import Random
from typing import Any, ClassVar, get_args

from holdfast.engines.memory import MemoryEngine
from holdfast.store.data import marker as markers
from holdfast.store.data.map import Server, StoreMap
from holdfast.store.data.requests import JoinStore, NodeRequest, RaiseFence, SumRecords, WriteRecords
from holdfast.store.maintenance.diagnosis import counts, to_compare

from ..clocks import Clock
from ..environment import Environment
from ..faults import Fault
from ..network import Route
from ..scheduler import Process
from .base import Backend, nothing
from .store_client import MapCell, StoreClient
from .store_server import FULL, READ_ONLY, StoreServer

NAME = "s"
PARTITIONS = 4


SLOW = 40.0
"""The factor by which the fault "slow" multiplies a simulated node's network latency."""


class StoreNodes(Backend):
    """The simulated servers (nodes) of a replicated store. Tests can inject these store-specific faults:

    * ``wipe``: one node restarts without its data. The fault is skipped unless all other nodes have their data.
    * ``part``: all requests to one node are dropped.
    * ``turn``: one node misses writes, because requests to it are dropped. As soon as it is reachable again, a second
      node is wiped. The missed writes thus lose another replica.
    * ``refuse``: a node answers reads and refuses writes.
    * ``amnesia``: all nodes restart without their data, at once or one after the other within seconds.
    * ``long bounce``, ``long halt``, ``long part``: an outage that is measured in graces. It is skipped unless all
      nodes are well.
    * ``long twins``: two nodes are cut off at once, at a moment at which no node has missed a write.
    * ``long blackout``: one node is cut off and misses writes, then all others are cut off, and all return together.
    * ``long neglect``: a ``part`` in a run that has no repairs until late.
    * ``long turn``: a ``turn`` that is measured in graces.
    * ``long setback``: a node is cut off, and returns with a clock that has stood still meanwhile.
    * ``wrong clock``: the wall clock of a node is set forward or back, and stays so.
    """

    name = "store"
    one_connection = True
    nodes: ClassVar[tuple[int, ...]] = (3, 4, 5, 5)
    most_rounds = 2
    ttls_s = (1.0, 3.0, 3.0)
    faults: ClassVar[tuple[str, ...]] = (
        "halt", "bounce", "wipe", "part", "slow", "refuse", "amnesia", *("turn",) * 10,
    )  # fmt: skip
    wild_faults = ("server drift", "server leap")
    steps = tuple(kind.__name__ for kind in (*get_args(NodeRequest), WriteRecords, RaiseFence))
    leases = False
    quorums: ClassVar[tuple[int, int, int]] = (3, 2, 2)
    """Three numbers: how many nodes store each key, how many must acknowledge a write, and
    how many must answer a read.
    """

    def __init__(self, environment: Environment) -> None:
        self.environment = environment
        clocks = environment.server_clocks
        random = Random(f"{environment.plan.seed}:nodes")
        names = "abcde"[: len(clocks)]
        synced = random.random() < 0.3
        self.servers = {name: self._server(clock, name, synced) for name, clock in zip(names, clocks, strict=True)}
        self.known: dict[str, Server] = {name: Server(f"redis://{name}") for name in names}
        self.map_cell = MapCell(self._founded(random))
        self.clients: dict[int, StoreClient] = {}
        """Maps the index of each simulated machine to its store client. A restart of the machine's
        process replaces the client.
        """
        self.lost = False
        """Whether all nodes have lost their data. A store that needs quorums may then be unavailable for good."""

    def _server(self, clock: Clock, name: str, synced: bool) -> StoreServer:
        return StoreServer(self.environment.scheduler, clock, name, synced=synced)

    def _founded(self, random: Random) -> StoreMap:
        """Create a store on some of the simulated nodes, and return its configuration.

        The generator ``random`` picks how many nodes the store starts with.
        """
        replicas, write, read = self.quorums
        first = dict(list(self.known.items())[: random.randint(max(2, replicas), len(self.known))])
        map = StoreMap(NAME, "sim", first, replicas, write, read, PARTITIONS)
        for name in first:
            self.servers[name].execute(JoinStore(map.origin, markers.SERVING, new_incarnation(name)))
        return map

    def connect(self, host: int, clock: Clock, random: Random, process: Process, inbox: str) -> tuple[Any, Any]:
        self.clients[host] = client = StoreClient(
            self.environment, self.servers, self.map_cell, self.known, host, clock, random, process, inbox
        )
        return MemoryEngine(), client  # each host has a session, though a store uses none

    def broken(self, number: int, fault: Fault) -> Callable[[], object] | None:
        server = list(self.servers.values())[number]
        match fault.kind:
            case "long bounce" | "long halt" | "long part" | "long turn":
                return self.broken(number, fault._replace(kind=fault.kind[5:])) if self.is_whole else None
            case "long twins":
                return self._two_cut_off(number)
            case "long blackout":
                return self._all_cut_off(number, fault) if self.is_whole else None
            case "bounce" | "wipe":
                return self._stop(server, wipe=fault.kind == "wipe")
            case "amnesia":
                return self._all_wiped(fault)
            case "refuse":
                server.refuses = FULL if int(fault.at * 1000) % 2 else READ_ONLY
                return partial(setattr, server, "refuses", "")
            case "halt" if server.process is not None and server.process.backlog is None:
                self.environment.scheduler.pause(server.process)
                return partial(self.environment.scheduler.resume, server.process, self.environment.random)
            case "long setback" if self.is_whole:
                mend = _made_lossy([routes[number] for routes in self.environment.request_routes])
                return partial(_set_back, mend, server.clock, fault.for_s)
            case "part" | "long neglect":
                return _made_lossy([routes[number] for routes in self.environment.request_routes])
            case "turn":
                mend = _made_lossy([routes[number] for routes in self.environment.request_routes])
                return partial(self._wipe_another, mend, list(self.servers.values())[number - 1])
            case "slow":
                return _slowed(
                    [
                        one[number]
                        for ways in (self.environment.request_routes, self.environment.reply_routes)
                        for one in ways
                    ]
                )
            case "wrong clock":
                server.clock.step_wall(fault.size)
                return nothing
            case "server leap":
                server.clock.leap(fault.size)
                return lambda: None
            case "server drift":
                server.clock.drift(fault.size)
                return server.clock.mend
            case _:
                return None

    def _all_cut_off(self, number: int, fault: Fault) -> Callable[[], object]:
        scheduler, ways = self.environment.scheduler, self.environment.request_routes
        every = [routes[at] for routes in ways for at in range(len(self.servers))]
        heal = _made_lossy(every)
        heal()
        _made_lossy([routes[number] for routes in ways])
        scheduler.at(scheduler.now + fault.for_s / 6, None, _made_lossy, every)
        return heal

    def _two_cut_off(self, number: int) -> Callable[[], object] | None:
        map = self.map_cell.map
        if map.moving or not self.is_whole:
            return None
        sums = {name: self.servers[name].execute(SumRecords(0, 1000)).sums for name in map.servers}
        if to_compare(map, sums)[0]:
            return None
        return _made_lossy([routes[at] for routes in self.environment.request_routes for at in (number, number - 1)])

    def _all_wiped(self, fault: Fault) -> Callable[[], object] | None:
        """Restart all nodes without their data, at once or one after the other."""
        self.lost = True
        scheduler, gap_s = self.environment.scheduler, fault.for_s / len(self.servers) * (int(fault.at * 1000) % 3)
        for index, server in enumerate(self.servers.values()):
            scheduler.at(scheduler.now + index * gap_s, None, _restart_wiped, server)
        return nothing

    def _wipe_another(self, mend: Callable[[], object], other: StoreServer) -> None:
        """End one node's network outage by calling ``mend``. Then restart a second node,
        ``other``, without its data.
        """
        mend()
        start = self._stop(other, wipe=True)
        if start is not None:
            start()

    def _stop(self, server: StoreServer, *, wipe: bool) -> Callable[[], object] | None:
        """Stop the simulated ``server``, and return a function that starts it again.

        Stopping loses the server's unsynced writes, or all of its data if ``wipe`` is true. Only one server may
        be missing data at a time.

        Do nothing and return None if stopping would break that rule, or if the server is already stopped or paused.
        """
        if server.process is None or server.process.backlog is not None:
            return None
        others = [other for other in self.servers.values() if other is not server and other.marker is not None]
        if server.loses_data(wipe=wipe) and not all(other.serves for other in others):
            return None
        server.stop(wipe=wipe)
        return server.start

    @property
    def is_whole(self) -> bool:
        """Whether all nodes of the store have their data and accept writes."""
        nodes = [self.servers[name] for name in self.map_cell.map.servers]
        return all(
            node.serves and node.marker and node.marker.state == markers.SERVING and not node.refuses for node in nodes
        )

    def status(self) -> Iterator[tuple[str, str, int]]:
        return iter(())


def new_incarnation(name: str) -> str:
    """Return an incarnation ID for the node ``name``, which is joining the store.

    A node gets a new ID whenever it starts out empty. Clients can thus tell that it has lost its data.
    """
    return markers.new_incarnation(name, markers.NEW, "0")


def _restart_wiped(server: StoreServer) -> None:
    """Delete a node's data, and restart it if it is running."""
    if server.process is None:
        # The server is down because of another injected fault, and will be restarted when that fault ends.
        server.wipe()
    else:
        server.stop(wipe=True)
        server.start()


def _set_back(mend: Callable[[], object], clock: Clock, by_s: float) -> None:
    mend()
    clock.step_wall(-by_s)


def _slowed(routes: Sequence[Route]) -> Callable[[], object]:
    """Slow down these network routes, and return the function that restores them."""
    for route in routes:
        route.base_s *= SLOW

    def heal() -> None:
        for route in routes:
            route.base_s /= SLOW

    return heal


def _made_lossy(routes: Sequence[Route]) -> Callable[[], object]:
    """Make the simulated network ``routes`` drop all messages. Return a function that repairs them."""
    for route in routes:
        route.loss = 1.0

    def heal() -> None:
        for route in routes:
            route.loss = 0.0

    return heal


class CacheNodes(StoreNodes):
    """The simulated nodes of a cache. Each value is stored on two nodes, but a read or write
    waits for only one of them.

    Compared with `StoreNodes`, the fault that makes a node refuse writes is injected much more often.
    """

    quorums = (2, 1, 1)
    faults = (*StoreNodes.faults, *("refuse",) * 12)


class ListedNodes(StoreNodes):
    """The simulated nodes of a store whose list of servers is hard-coded in the application.

    There is no setup step: clients initialise the store themselves when they find the servers unused.
    """

    faults = ("halt", "bounce", "wipe", "part", "slow", "refuse", *("amnesia",) * 6)

    def _founded(self, random: Random) -> StoreMap:
        replicas, write, read = self.quorums
        return StoreMap.static(self.known, name=NAME, replicas=replicas, write=write, read=read, partitions=PARTITIONS)

    def _all_wiped(self, fault: Fault) -> Callable[[], object] | None:
        """Inject a fault that deletes the data of all nodes. Skip it if client 0 has not yet seen
        the store in a working state.

        A client can tell wiped nodes from brand-new ones only if it remembers the store. The test relies on client 0
        for that, because it is the only client that is never killed.
        """
        first = self.clients[0]
        if not self.lost and not any(map(counts, first.maintainer.diagnosis.markers.values())):
            return None
        return super()._all_wiped(fault)
