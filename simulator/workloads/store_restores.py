"""A workload in which nodes are put back from snapshots, and operators wait until the store is ready."""

from typing import cast

from holdfast.lab.checkers import Verdict
from holdfast.lab.history import Event
from holdfast.store.data.record import RecordKey, WriteStamp
from holdfast.store.data.requests import ReadRecords
from holdfast.store.maintenance.readiness import Readiness

from ..backends.store_snapshots import SnapshotNodes
from ..host import Host
from ..plan import KEYS, Plan
from .stores import OPS, Store, client_of, nodes_of

WAIT_S, LAST_WAIT_S = 5.0, 90.0
"""How long an operator waits during the faults, and after them."""


class StoreRestores(Store):
    """Clients use the store as in `Store`, but wait for it in place of changing its nodes."""

    protocol = "store-restores"

    @classmethod
    def fitted(cls, plan: Plan) -> Plan:
        """Let snapshots grow old enough to lack writes and beats."""
        longer = [
            one._replace(for_s=one.for_s + 4) if one.kind in ("restored", "put back") else one for one in plan.faults
        ]
        return plan.but(faults=tuple(longer))

    def patience_s(self, plan: Plan) -> float:
        return super().patience_s(plan) + plan.rounds * OPS * WAIT_S + LAST_WAIT_S

    async def operate(self, host: Host, key: str, chance: float) -> None:
        if chance < 0.93:
            await super().operate(host, key, chance)
        else:
            await wait(host, WAIT_S)

    async def read_all(self, host: Host) -> None:
        await super().read_all(host)
        if host.index == 0 and not await wait(host, LAST_WAIT_S):
            host.note("never ready")

    def judge(self, plan: Plan, events: list[Event]) -> list[Verdict]:
        verdict = Verdict("ready")
        for event in events:
            verdict.checked += event["what"] == "ready"
            if event["what"] == "never ready":
                verdict.add("never ready", "the store did not become ready after the faults", event)
            elif event["what"] == "ready" and event["lacking"]:
                verdict.add("not ready", f"the wait ended while nodes lacked writes: {event['lacking']}", event)
        return [*super().judge(plan, events), verdict]


async def wait(host: Host, timeout_s: float) -> bool:
    """Do what `holdfast store wait` does, and note which nodes then lack a write that a quorum had at its start."""
    client, nodes = client_of(host), cast(SnapshotNodes, nodes_of(host))
    restores, until, readiness = nodes.restores, client.now() + timeout_s, Readiness(client)
    confirmed = {key: sorted(_stamps(nodes, key).values())[-client.map.write] for key in KEYS}
    while await readiness.advance():
        if client.now() > until:
            return False
        await client.sleep(0.5)
    if nodes.restores == restores:
        lacking = {name for key in KEYS for name, stamp in _stamps(nodes, key).items() if stamp < confirmed[key]}
        host.note("ready", lacking=" ".join(sorted(lacking)))
    return True


def _stamps(nodes: SnapshotNodes, key: str) -> dict[str, WriteStamp]:
    map = nodes.map_cell.map
    read = ReadRecords([RecordKey(map.partition(key), key.encode())], heads=True)
    return {name: nodes.servers[name].execute(read).records[0].stamp for name in map.sets(map.partition(key))[0]}
