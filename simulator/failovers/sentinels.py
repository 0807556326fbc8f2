"""A model of a sentinel: what it knows of the servers, and how it tells clients. `deployment` leads the failovers."""

from random import Random
from typing import Any

from .network import HOST, Connection, Network, Server
from .nodes import Node

DOWN_AFTER_S = 1.0
PING_S = 0.25

INFO_S = 10.0
"""How often a sentinel reads a server's INFO, from which it learns the id of the process, and a primary's replicas."""


class Sentinel(Server):
    """One sentinel, which may know less than the others."""

    def __init__(self, network: Network, number: int, primary: Node, random: Random) -> None:
        super().__init__(network, f"sentinel{number}", 26379 + number)
        self.primary = primary
        self.is_failing_over = False
        self._promoted: Node | None = None
        self._epoch = 0
        self._switched_at = -3600.0
        self._runs = {node: node.run for node in (primary, *primary.replicas)}
        self._answered_at = dict.fromkeys(self._runs, 0.0)
        self._info_due_at = {node: random.uniform(0, INFO_S) for node in self._runs}
        self._scheduler.at(random.uniform(0, PING_S), None, self._ping)

    def replicas(self) -> list[Node]:
        return [node for node in self._runs if node is not self.primary]

    def reaches(self, node: Node) -> bool:
        return node.is_running and not self._network.is_cut(self.name, node.name)

    def _ping(self, _: None) -> None:
        now = self._scheduler.now
        self._scheduler.at(now + PING_S, None, self._ping)
        for node in list(self._runs):
            if self.reaches(node):
                self._answered_at[node] = now
                if now >= self._info_due_at[node]:
                    self.read_info(node)
            else:
                self._info_due_at[node] = now  # a sentinel begins each new connection with INFO

    def read_info(self, node: Node) -> None:
        now = self._scheduler.now
        self._runs[node] = node.run
        self._info_due_at[node] = now + INFO_S
        for replica in node.replicas if node is self.primary else ():
            if replica not in self._runs:
                self._list(replica)

    def _list(self, node: Node) -> None:
        self._runs[node] = ""
        self._answered_at[node] = self._info_due_at[node] = self._scheduler.now

    def announce(self, promoted: Node, epoch: int) -> None:
        """Name the server that this sentinel has promoted. Until `switch_to`, it still describes the former primary."""
        self._promoted = promoted
        self._epoch = epoch

    def switch_to(self, primary: Node, epoch: int) -> None:
        """Learn of a failover. The former primary is listed as a replica, and of all servers only the address stays."""
        self.primary = primary
        self.is_failing_over = False
        self._promoted = None
        self._epoch = epoch
        self._switched_at = self._scheduler.now
        for node in (*self._runs, primary):
            self._list(node)

    def execute(self, connection: Connection, words: list[bytes]) -> Any:
        match words:
            case [b"SENTINEL", b"MASTER", _]:
                return self._describe(self.primary)
            case [b"SENTINEL", b"SLAVES", _]:
                return [self._describe(node) for node in self.replicas()]
            case [b"SENTINEL", b"GET-MASTER-ADDR-BY-NAME", _]:
                return [HOST.encode(), b"%d" % (self._promoted or self.primary).port]
        raise NotImplementedError(f"the simulated sentinel does not know {words}")

    def _describe(self, node: Node) -> list[bytes]:
        now = self._scheduler.now
        is_primary = node is self.primary
        flags = ["s_down"] if now - self._answered_at[node] > DOWN_AFTER_S else []
        flags.append("master" if is_primary else "slave")
        if is_primary and self.is_failing_over:
            flags.append("failover_in_progress")
        fields: dict[str, object] = {"ip": HOST, "port": node.port, "runid": self._runs[node], "flags": ",".join(flags)}
        if is_primary:
            fields["config-epoch"] = self._epoch
            fields["num-slaves"] = len(self._runs) - 1
            fields["role-reported-time"] = int((now - self._switched_at) * 1000)
        return [str(word).encode() for field in fields.items() for word in field]
