"""A workload for `Group.ring`: each host serves at an address, drains and leaves, while two of them follow the ring."""

from collections.abc import Sequence
from functools import partial
from random import Random

from holdfast import HashRing, Node, aio
from holdfast.contract import Capabilities
from holdfast.core.groups.roster import stored_payload
from holdfast.errors import HoldfastError, Misuse
from holdfast.hooks import RouteEvent
from holdfast.lab.checkers import Verdict
from holdfast.lab.history import Event
from holdfast.model import UNBOUNDED

from ..faults import SERVER, Fault
from ..host import Exposed, Host, Interrupted
from ..plan import Plan
from .application import SimulatedClient, check_promises, expect
from .base import Workload, do_work, release_lease
from .groups import WATCHERS, Membership, group

POINTS = 4
OUTAGES = ("halt", "bounce", "hang up", "crash", "forget")


class Server(Membership, aio.MemberLease):
    """A membership with a node's name, weight and zone. A restarted process has the same name."""

    def __init__(self, host: Host) -> None:
        self.address = f"{host.name}:{host.rounds_left}"
        self.node = Node(1.0 + host.starts % 3, host.random.choice((None, "a", "b")))
        super().__init__(host, group("x"), stored_payload(self.address.encode(), *self.node))


class Ring(Workload):
    """In each round a host joins, serves, may drain, and leaves. In its last round it may stay."""

    protocol = "ring"
    fair = False
    tasks = (1,)
    ttls_s = (1.0, 3.0)
    work_shares = (0.4, 1.0, 2.0)
    idles = False
    favoured = OUTAGES
    closes = 0.0
    settle_s = 20.0

    @classmethod
    def runs_on(cls, engine: Capabilities) -> bool:
        return engine.groups

    @classmethod
    def fitted(cls, plan: Plan) -> Plan:
        """Give half of the runs a fast network, and only the engine's outages as faults."""
        if plan.seed % 2:
            return plan
        faults = tuple(fault for fault in plan.faults if fault.on == SERVER and fault.kind in OUTAGES)
        if plan.seed % 4:  # an outage that ends some leases, and not others
            halt = Fault(plan.ttl_s / 2, "halt", SERVER, round(plan.ttl_s * Random(plan.seed).uniform(0.6, 1), 6))
            plan, faults = plan.but(work_s=2 * plan.ttl_s), (halt,)
        hosts = Random(plan.seed).choice((2, 4))
        rates = (*(plan.rates[:1] * hosts), *plan.rates[plan.hosts :])
        return plan.but(faults=faults, hosts=hosts, rates=rates, base_s=0.0002, has_slow_messages=False)

    def capacity(self, plan: Plan) -> int:
        return UNBOUNDED

    def begin(self, host: Host) -> None:
        if host.index < WATCHERS:
            host.runtime.spawn(self._follow(host), "follow")

    async def _follow(self, host: Host) -> None:
        while "ring" not in host.memory:
            try:
                ring = SimulatedClient(host).group("x").ring(HashRing(points=POINTS), hooks=[partial(_note, host)])
                host.memory["ring"] = await ring
            except Misuse:
                raise
            except HoldfastError:
                await host.runtime.sleep(0.5)

    async def round(self, host: Host) -> bool:
        server = Server(host)
        if not await server.join():
            return False
        host.note("serves", node=server.address)
        host.memory["server"] = server
        await do_work(host)
        if host.rounds_left <= 1 and host.random.random() < 0.7:
            return True
        host.note("stops", node=server.address)
        del host.memory["server"]
        if host.random.random() < 0.6:
            try:
                with Exposed(host):
                    await server.drain()
            except HoldfastError, Interrupted:
                pass
            else:
                host.note("drained", key="group:x", node=server.address)
                await do_work(host)
        await release_lease(host, server.held, server.release)
        return True

    def check_final_state(self, hosts: Sequence[Host]) -> list[Verdict]:
        """Check that each ring has ended as the one that a new `HashRing` makes of the servers that stayed."""
        verdict = Verdict("ring")
        alive = [host for host in hosts if host.process is not None]
        servers = {one.address: one.node for host in alive if (one := host.memory.get("server"))}
        for host in alive:
            if host.index < WATCHERS:
                verdict.checked += 1
                ring = host.memory.get("ring")
                if ring is None or ring.fingerprint() != HashRing(servers, points=POINTS).fingerprint():
                    verdict.add("missed", f"{host.name} has {ring and dict(ring.nodes)}, but there are {servers}")
        return [verdict]

    def judge(self, plan: Plan, events: list[Event]) -> list[Verdict]:
        return [*super().judge(plan, events), check_promises(events), check_steadiness(events)]


def _note(host: Host, event: RouteEvent) -> None:
    host.note("ring", key="group:x", change=event.kind, node=event.node)
    if (ring := host.memory.get("ring")) is not None:
        expect(host, (event.node in ring) == (event.kind != "removed"), "a hook sees the ring after the change")


def check_steadiness(events: Sequence[Event]) -> Verdict:
    """Check that no ring drops a node that serves, or keeps one that has drained."""
    verdict = Verdict("steadiness")
    serving: set[str] = set()
    rings: dict[str, set[str]] = {}
    for event in events:
        what, node = event["what"], event.get("node", "")
        if what == "serves":
            serving.add(node)
        elif what == "stops":
            serving.discard(node)
        elif what == "killed":
            serving = {address for address in serving if not address.startswith(f"{event['who']}:")}
        elif what == "ring" and event["change"] == "added":
            rings.setdefault(event["who"], set()).add(node)
        elif what == "ring" and event["change"] == "removed":
            verdict.checked += 1
            rings[event["who"]].remove(node)
            if node in serving:
                verdict.add("dropped", f"the ring of {event['who']} dropped {node}, which serves", event)
        elif what == "drained":
            verdict.checked += 1
            for who in (who for who, nodes in rings.items() if node in nodes):
                verdict.add("undrained", f"the ring of {who} still has {node}, which has drained", event)
    return verdict
