"""A workload for servers that hang for longer than a lease, and then execute what callers have given up."""

from random import Random

from holdfast.core.locks import lease as leases
from holdfast.core.locks.options import QUEUE, LockSpec
from holdfast.lab.checkers import Verdict
from holdfast.lab.history import Event
from holdfast.model import Turnstile

from ..faults import SERVER, Fault
from ..host import Host
from ..plan import Plan
from .base import Workload, acquire_lease, release_lease

HANG_AT = 100.0
"""By then no engine holds locks back because it has just started."""

BACK_S = 10.0
"""How long after the hang an abandoned request may keep a lock busy. This is well below the TTL."""


class Hangs(Workload):
    """Each host asks for a lock of its own while all servers hang, gives up, and asks again after the hang."""

    protocol = "hangs"
    tasks = (1,)
    ttls_s = (15.0, 30.0)
    idles = False

    @classmethod
    def fitted(cls, plan: Plan) -> Plan:
        hang_s = plan.ttl_s * Random(f"{plan.seed}:hangs").choice((0.5, 1.5, 3, 6))
        faults = [Fault(HANG_AT, "halt", SERVER - node, hang_s) for node in range(plan.nodes)]
        # A hung server accepts no new connection, so only the first requests reach it, and the leaves do not.
        faults += [Fault(HANG_AT + 0.5, "mute", host, hang_s - 0.5) for host in range(plan.hosts)]
        return plan.but(
            rounds=1,
            think_s=0.0,
            patience_s=min(plan.patience_s, 5.0),
            base_s=min(plan.base_s, 0.001),
            has_slow_messages=False,
            tame=True,
            faults=tuple(sorted(faults)),
        )

    async def round(self, host: Host) -> bool:
        scheduler = host.environment.scheduler
        for at in (HANG_AT - 2, HANG_AT + 0.1, host.plan.calm_at + BACK_S):
            await scheduler.rest(max(0.0, at - scheduler.now))
            spec = LockSpec(Turnstile("lock", host.name, 1), ttl_s=host.plan.ttl_s)
            timeout_s = host.random.choice((0.0, 2.0))
            if held := await acquire_lease(host, leases.new_claim_state(host.session, spec), QUEUE, timeout_s):
                await release_lease(host, held)
        host.note("note", text="after the hang", is_served=held is not None)
        return True

    def judge(self, plan: Plan, events: list[Event]) -> list[Verdict]:
        verdict = Verdict("free after a hang")
        for event in events:
            if "is_served" in event:
                verdict.checked += 1
                if not event["is_served"]:
                    verdict.add("not served", f"{event['who']} did not get a lock that nobody uses", event)
        return [*super().judge(plan, events), verdict]
