"""The kinds of simulated servers that clients can use for their locks, and the code that injects faults into them.

A backend is either a single server, or several servers that grant locks by majority vote.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from random import Random
from typing import Any, ClassVar, Protocol

from holdfast.engines.memory import MemoryEngine
from holdfast.model import Turnstile

from ..clocks import Clock
from ..environment import Environment
from ..plan import KEYS, Fault
from ..scheduler import Process
from .quorum import QuorumLink, SimulatedQuorumEngine
from .quorum_server import QuorumServer
from .single_server import MemoryLink, MemoryServer

ClaimStatus = tuple[str, str, int]
"""A client that holds a lock or waits for it, as a tuple: the lock's address, the request's
id, and the fencing token.
"""


class Server(Protocol):
    """The interface that a simulated server must have so that faults can be injected into it."""

    clock: Clock
    process: Process | None

    def cut_signals(self) -> None:
        """Break all connections on which clients receive notifications."""


class Backend:
    """The simulated servers of one lock service.

    ``faults`` lists the kinds of server faults that any run may inject. ``wild_faults`` lists those that make leases
    unsafe, such as a clock that jumps forward. Only some runs inject those.
    """

    name: ClassVar[str]
    nodes: ClassVar[tuple[int, ...]] = (1,)
    """The cluster sizes that this backend can be simulated with. Each run picks one at random."""
    most_rounds: ClassVar[int] = 3
    ttls_s: ClassVar[tuple[float, ...]] = (0.3, 1.0, 1.0, 3.0, 10.0)
    one_connection: ClassVar[bool]
    """True if a client uses a single connection to each server, so that its messages arrive in order.

    False if it uses a connection pool, so that they may arrive out of order.
    """
    faults: ClassVar[tuple[str, ...]]
    wild_faults: ClassVar[tuple[str, ...]]
    leases: ClassVar[bool] = True
    """Whether this backend grants leases. If so, a simulated fault may remove a lock's holder or waiters by force."""

    def __init__(self, environment: Environment, engine: type[MemoryEngine]) -> None:
        raise NotImplementedError

    def link(self, host: int, clock: Clock, random: Random, process: Process, inbox: str) -> Any:
        """Return a new object through which a simulated client process talks to the servers.

        ``host`` is the index of the client's machine. ``clock`` and ``random`` are that machine's clock and random
        generator. ``inbox`` is the name under which ``process`` receives notifications.
        """
        raise NotImplementedError

    def engine(self) -> Any:
        """Return a new engine object for one simulated client."""
        raise NotImplementedError

    def broken(self, number: int, fault: Fault) -> Callable[[], object] | None:
        """Inject a fault into a simulated server, and return the function that heals it.

        Return None if there is nothing to break.
        """
        raise NotImplementedError

    def status(self) -> Iterator[ClaimStatus]:
        """Yield the lock address, request id and fencing token of each client that holds a lock or waits for one.

        Requests that have expired according to the server's clock are left out.
        """
        raise NotImplementedError

    def turnstiles(self) -> list[Turnstile]:
        """Return the locks from which a simulated operator may remove clients."""
        return []


class Memory(Backend):
    """A single simulated server that keeps its locks in memory."""

    name = "memory"
    one_connection = False
    faults = ("halt", "bounce", "wall", "hang up")
    wild_faults = ("forget", "evict", "server drift", "server leap")

    def __init__(self, environment: Environment, engine: type[MemoryEngine]) -> None:
        self._environment = environment
        (clock,) = environment.server_clocks
        self.server = MemoryServer(environment.scheduler, clock, environment.random, engine)

    def link(self, host: int, clock: Clock, random: Random, process: Process, inbox: str) -> MemoryLink:
        environment = self._environment
        requests, replies = environment.request_routes[host][0], environment.reply_routes[host][0]
        return MemoryLink(
            environment.scheduler, process, clock, self.server, requests, replies, inbox, environment.random
        )

    def engine(self) -> Any:
        return self.server.engine

    def broken(self, number: int, fault: Fault) -> Callable[[], object] | None:
        server = self.server
        match fault.kind:
            case "bounce" | "forget" if server.process is not None:
                server.stop()
                if fault.kind == "forget":
                    server.forget()
                return server.start
            case "wall":
                server.clock.step_wall(fault.size)
                return nothing
            case "evict":
                server.evict()
                return nothing
            case _:
                return broken(self._environment, server, fault)

    def status(self) -> Iterator[ClaimStatus]:
        return self.server.status()

    def turnstiles(self) -> list[Turnstile]:
        return [queue.turnstile for queue in self.server.engine.queues.values()]


class Quorum(Backend):
    """Several independent simulated servers. A client holds a lock once a majority of them has granted it.

    The fault ``wipe`` restarts a server with an empty disk. Only a minority of the servers is ever wiped.
    """

    name = "quorum"
    one_connection = True
    nodes = (3, 3, 3, 5)
    most_rounds = 2
    # Waiting clients poll four times a second. Longer leases would only add more polls, and slow down the simulation.
    ttls_s = (0.3, 0.5, 1.0)
    faults = ("halt", "bounce", "wipe", "hang up")
    wild_faults = ("server drift", "server leap")

    def __init__(self, environment: Environment, engine: type[MemoryEngine]) -> None:
        self._environment = environment
        self._servers = [
            QuorumServer(environment.scheduler, clock, environment.random, number)
            for number, clock in enumerate(environment.server_clocks)
        ]

    def link(self, host: int, clock: Clock, random: Random, process: Process, inbox: str) -> QuorumLink:
        environment = self._environment
        requests, replies = environment.request_routes[host], environment.reply_routes[host]
        return QuorumLink(environment.scheduler, process, clock, random, self._servers, requests, replies, inbox)

    def engine(self) -> Any:
        return SimulatedQuorumEngine()

    def broken(self, number: int, fault: Fault) -> Callable[[], object] | None:
        node = self._servers[number]
        match fault.kind:
            case "bounce" | "wipe" if node.process is not None:
                node.stop()
                if fault.kind == "wipe":
                    node.node.forget()
                return node.start
            case _:
                return broken(self._environment, node, fault)

    def status(self) -> Iterator[ClaimStatus]:
        """Yield the address, holder id and fencing token of each lock that is now held on a majority of the servers."""
        found = Counter((key, id) for node in self._servers for key, id, _ in node.status())
        tokens = {(key, id): token for node in self._servers for key, id, token in node.status()}
        for (key, id), count in found.items():
            if count > len(self._servers) // 2:
                yield key, id, tokens[key, id]

    def turnstiles(self) -> list[Turnstile]:
        return [Turnstile("lock", key, 1) for key in KEYS[: self._environment.plan.keys]]


def broken(environment: Environment, server: Server, fault: Fault) -> Callable[[], object] | None:
    """Inject a generic fault into a simulated server: a pause, dropped connections, a clock jump or clock drift.

    Return a function that ends the fault, or None if the fault does not apply.
    """
    process, clock = server.process, server.clock
    match fault.kind:
        case "halt" if process is not None and process.backlog is None:
            environment.scheduler.pause(process)
            return partial(environment.scheduler.resume, process, environment.random)
        case "hang up":
            server.cut_signals()
        case "server leap":
            clock.leap(fault.size)
        case "server drift":
            clock.drift(fault.size)
            return clock.mend
        case _:
            return None
    return nothing


def nothing() -> None:
    """Do nothing. This serves as the undo function for a fault that needs no undoing, such as a dropped connection."""
