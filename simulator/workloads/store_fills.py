"""A workload in which each program that maintains a store ends before it can finish a fill."""

from random import Random
from typing import Any, cast

from holdfast.lab.checkers import Verdict
from holdfast.lab.history import Event
from holdfast.store.maintenance.access import StoreAccess
from holdfast.store.maintenance.maintainer import StoreMaintainer

from ..backends.store_client import StoreClient
from ..faults import SERVER, Fault
from ..host import Host
from ..plan import Plan
from .store_days import LOSES_DATA, StoreHours, grace_of
from .stores import client_of, nodes_of

LIVES_S = (14.0, 18.0)
"""How long a maintainer lives. It needs up to ten seconds to get the repair lease and to pass the barrier."""

PAGE_S = 1.5
"""The least time for a page, which has one record. So a fill takes about half a minute."""

LAST_FILL_S = 300.0
"""How long after the faults each node must have its vote."""


class StoreFills(StoreHours):
    """Clients work as in `StoreHours`, while nodes restart, also during their fill, and maintainers are replaced."""

    protocol = "store-fills"
    graces = 3

    @classmethod
    def fitted(cls, plan: Plan) -> Plan:
        plan = super().fitted(plan)
        random = Random(f"{cls.protocol}:{plan.seed}:restarts")
        # Only one node loses data. A second loss during a fill could need an operator, and no fill would end.
        faults = [
            fault._replace(kind="long part") if fault.kind == "long bounce" else fault
            for fault in plan.faults
            if fault.kind not in LOSES_DATA
        ]
        node = SERVER - random.randrange(3)
        at = random.uniform(0.3, cls.graces - 1) * grace_of(plan)
        for _ in range(random.randint(1, 3)):
            faults.append(Fault(round(at, 6), random.choice(("bounce", "bounce", "wipe")), node, 1.0))
            at += random.uniform(5, 40)
        constants = (*plan.constants, ("store.maintenance.repair.PAGE", 1))
        return plan.but(faults=tuple(sorted(faults)), constants=constants)

    def patience_s(self, plan: Plan) -> float:
        return super().patience_s(plan) + LAST_FILL_S

    def begin(self, host: Host) -> None:
        host.runtime.spawn(_maintain_briefly(host), "maintainer")

    async def read_all(self, host: Host) -> None:
        if host.index == 0:
            until = host.runtime.now() + LAST_FILL_S
            while _without_vote(host) and host.runtime.now() < until:
                await host.runtime.sleep(2.0)
            host.note("fills ended", unfilled=" ".join(_without_vote(host)))
        await super().read_all(host)

    def judge(self, plan: Plan, events: list[Event]) -> list[Verdict]:
        verdict = Verdict("filled")
        for event in events:
            if event["what"] == "fills ended":
                verdict.checked += 1
                if event["unfilled"]:
                    verdict.add("never filled", f"nodes never got their vote back: {event['unfilled']}", event)
        return [*super().judge(plan, events), verdict]


class _SlowAccess:
    """A client whose maintenance rests for `PAGE_S` between two pages, as if a page had many records."""

    def __init__(self, client: StoreClient) -> None:
        self._client = client

    def __getattr__(self, name: str) -> Any:
        return getattr(self._client, name)

    async def sleep(self, delay_s: float) -> None:
        await self._client.sleep(max(delay_s, PAGE_S))


async def _maintain_briefly(host: Host) -> None:
    """Replace the client's maintainer again and again. Each knows only what it finds on the nodes."""
    client = client_of(host)
    while True:
        client.maintainer = StoreMaintainer(cast(StoreAccess, _SlowAccess(client)))
        host.runtime.spawn(_close_later(host, client.maintainer), "end of a maintainer")
        await client.maintainer.run()


async def _close_later(host: Host, maintainer: StoreMaintainer) -> None:
    await host.runtime.sleep(host.random.uniform(*LIVES_S))
    maintainer.closing = True


def _without_vote(host: Host) -> list[str]:
    nodes = nodes_of(host)
    return [name for name in nodes.map_cell.map.nodes if not nodes.servers[name].serves]
