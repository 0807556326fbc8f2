"""A primary, its replicas and three sentinels, and the faults and failovers that strike them."""

from collections.abc import Callable
from random import Random

from ..scheduler import Scheduler
from .drawing import Failover, Scene
from .network import HOST, Network
from .nodes import Node
from .sentinels import DOWN_AFTER_S, PING_S, Sentinel

HOLDER = "holder"
CLIENTS = (HOLDER, "rival", "newcomer")
"""The clients' machines."""

HELLO_S = 2.0
"""How long the news of a failover may take to reach a sentinel."""

HIDDEN_S = 4.0


class Deployment:
    """The servers of a run. ``note`` records an event."""

    def __init__(
        self, scene: Scene, scheduler: Scheduler, wall: Callable[[], float], note: Callable[..., None]
    ) -> None:
        self._scene = scene
        self._scheduler = scheduler
        self._wall = wall
        self._note = note
        self._random = Random(f"{scene.seed}:servers")
        self._epoch = 0
        self.network = Network(scheduler, Random(f"{scene.seed}:network"))
        self.nodes: list[Node] = []
        self.primary = self._new_node()
        for _ in range(scene.replicas):
            self._new_node().follow(self.primary)
        self.sentinels = [Sentinel(self.network, number, self.primary, self._random) for number in range(3)]
        addresses = ",".join(f"{HOST}:{sentinel.port}" for sentinel in self.sentinels)
        self.url = f"redis+sentinel://{addresses}/service"

    def _new_node(self) -> Node:
        is_own = self._scene.waits_for_own_writes
        node = Node(self.network, len(self.nodes), self._wall, self._random, waits_for_own_writes=is_own)
        self.nodes.append(node)
        return node

    def _troubled(self, failover: Failover, trouble: str) -> list[Node]:
        replicas = [node for node in self.nodes if node is not self.primary]
        return [node for node, drawn in zip(replicas, failover.troubles, strict=False) if drawn == trouble]

    def _cut(self, node: Node, names: list[str]) -> None:
        for name in names:
            self.network.cut(node.name, name)
        for replica in self.nodes:
            if replica.primary is not None and self.network.is_cut(replica.name, replica.primary.name):
                replica.fall_behind()

    def _silence(self, node: Node) -> None:
        self._cut(node, [*CLIENTS, *(server.name for server in self.network.servers.values())])

    async def disturb(self, failover: Failover) -> None:
        """Carry out all faults, up to the primary's end."""
        for node in self._troubled(failover, "lags"):
            self._note("lags", who=node.name)
            self._cut(node, [self.primary.name])
            if self._scene.detaches_laggards:
                node.detach()
        if failover.adds_replica:
            node = self._new_node()
            self._note("is added", who=node.name)
            node.follow(self.primary)
            for sentinel in self.sentinels[: failover.informed_sentinels]:
                sentinel.read_info(self.primary)
        for node in self.nodes:
            node.save()
        await self._scheduler.rest(failover.troubled_s)
        self._end_primary(failover)
        for node in self._troubled(failover, "restarts"):
            self._note("restarts", who=node.name)
            node.kill()
            node.start()
        for node in self._troubled(failover, "is silent"):
            self._note("is silent", who=node.name)
            self._silence(node)
        self._hide(self.sentinels[: failover.hidden_sentinels])

    def _hide(self, sentinels: list[Sentinel]) -> None:
        cuts = {frozenset((client, sentinel.name)) for client in CLIENTS for sentinel in sentinels} - self.network.cuts
        self.network.cuts |= cuts
        self._scheduler.at(self._scheduler.now + HIDDEN_S, None, self.network.cuts.difference_update, cuts)

    def _end_primary(self, failover: Failover) -> None:
        self._note(failover.ending, who=self.primary.name)
        match failover.ending:
            case "is killed":
                self.primary.kill()
            case "crashes twice":
                self.primary.kill()
                self.primary.start()
                for node in self.nodes:
                    node.synchronise()
                self.primary.kill()
            case "hangs":
                self._silence(self.primary)
            case "loses the sentinels":
                self._cut(self.primary, [sentinel.name for sentinel in self.sentinels])
            case "is replaced by command":
                pass
        if failover.strands_holder:
            for server in self.network.servers.values():
                if server is not self.primary:
                    self.network.cut(HOLDER, server.name)

    async def promote(self, failover: Failover) -> Sentinel | None:
        """Let a sentinel promote a replica. Return that sentinel, or None if it has found no replica."""
        if failover.ending != "is replaced by command":
            await self._scheduler.rest(DOWN_AFTER_S + PING_S + self._random.uniform(0, 0.5))
        history = self.primary.position.master_replid
        leader = self._random.choice(self.sentinels)
        candidates = [
            node for node in leader.replicas() if leader.reaches(node) and node.position.master_replid == history
        ]
        if not candidates:
            return None
        self._random.shuffle(candidates)
        if not failover.promotes_any:
            candidates.sort(key=lambda node: -node.position.master_repl_offset)
        leader.is_failing_over = True
        await self._scheduler.rest(0.1)
        self.primary = candidates[0]
        self.primary.follow(None)
        self._note("promoted", who=self.primary.name)
        return leader

    async def reconfigure(self, leader: Sentinel) -> None:
        """Tell the other sentinels of the promotion, and let the leader point its replicas at the successor."""
        successor = self.primary
        self._epoch += 1
        await self._scheduler.rest(0.1)
        leader.announce(successor, self._epoch)
        for sentinel in self.sentinels:
            if sentinel is not leader:
                heard_at = self._scheduler.now + self._random.uniform(0, HELLO_S)
                self._scheduler.at(heard_at, None, lambda late: late.switch_to(successor, self._epoch), sentinel)
        for node in leader.replicas():
            if node is not successor and leader.reaches(node):
                await self._scheduler.rest(self._random.uniform(0.01, 0.7))
                node.follow(successor)
                self._note("follows", who=node.name, position=node.position)
        await self._scheduler.rest(self._random.uniform(0.1, 1.0))
        leader.switch_to(successor, self._epoch)

    def mend(self) -> None:
        """End all cuts, start the servers that are down, and make all follow the primary."""
        self._note("mended")
        self.network.cuts.clear()
        for node in self.nodes:
            if not node.is_running:
                node.start()
            if node is not self.primary and node.primary is not self.primary:
                node.follow(self.primary)
