"""Several independent Redis servers, which grant a lock by majority."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from random import Random
from typing import Any

from holdfast.engines.quorum.engine import QuorumEngine

from ..clocks import Clock
from ..environment import Environment
from ..plan import Fault
from ..scheduler import Process
from .base import Backend, broken
from .quorum import QuorumLink, SimulatedQuorumEngine
from .quorum_server import QuorumServer


class Quorum(Backend):
    """Several independent simulated servers. A client holds a lock once a majority of them has granted it.

    The fault ``wipe`` restarts a server with an empty disk. Only a minority of the servers is ever wiped.
    """

    name = "quorum"
    capabilities = QuorumEngine.capabilities
    one_connection = True
    nodes = (3, 3, 3, 5)
    most_rounds = 2
    # Waiting clients poll four times a second. Longer leases would only add more polls, and slow down the simulation.
    ttls_s = (0.3, 0.5, 1.0)
    faults = ("halt", "bounce", "wipe", "hang up")
    wild_faults = ("server drift", "server leap")

    def __init__(self, environment: Environment) -> None:
        self._environment = environment
        self._servers = [
            QuorumServer(environment.scheduler, clock, environment.random, number)
            for number, clock in enumerate(environment.server_clocks)
        ]

    def connect(self, host: int, clock: Clock, random: Random, process: Process, inbox: str) -> tuple[Any, Any]:
        environment = self._environment
        requests, replies = environment.request_routes[host], environment.reply_routes[host]
        link = QuorumLink(environment.scheduler, process, clock, random, self._servers, requests, replies, inbox)
        return SimulatedQuorumEngine(), link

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

    def status(self) -> Iterator[tuple[str, str, int]]:
        """Yield the address, holder id and fencing token of each lock that is now held on a majority of the servers."""
        found = Counter((key, id) for node in self._servers for key, id, _ in node.status())
        tokens = {(key, id): token for node in self._servers for key, id, token in node.status()}
        for (key, id), count in found.items():
            if count > len(self._servers) // 2:
                yield key, id, tokens[key, id]
