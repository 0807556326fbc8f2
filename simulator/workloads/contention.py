"""A workload for engines that pass a contended lock on in a way of their own."""

from random import Random

from holdfast.core.locks import lease as leases
from holdfast.core.locks.options import QUEUE, LockSpec
from holdfast.model import Turnstile

from ..host import Host
from ..plan import Plan
from .base import Workload, acquire_lease, do_work, release_lease


class Contention(Workload):
    """Four hosts take one lock again and again, and hold it only briefly, so that its queue is never empty."""

    protocol = "contention"
    tasks = (1,)
    ttls_s = (1.0, 3.0, 10.0)
    idles = False

    @classmethod
    def fitted(cls, plan: Plan) -> Plan:
        hosts, rounds, work_s = 4, 5, 0.1
        random = Random(f"{plan.seed}:contention")
        faults = [fault._replace(at=round(random.uniform(0, hosts * rounds * work_s), 6)) for fault in plan.faults]
        rates = (1.0,) * (hosts - plan.hosts) + plan.rates
        return plan.but(
            hosts=hosts, rounds=rounds, work_s=work_s, think_s=0.0, keys=1, rates=rates, faults=tuple(sorted(faults))
        )

    async def round(self, host: Host) -> bool:
        plan, random = host.plan, host.random
        spec = LockSpec(Turnstile("lock", "x", 1), ttl_s=random.choice((plan.least_ttl_s, plan.ttl_s)))
        timeout_s = None if random.random() < 0.9 else 3 * random.random()
        held = await acquire_lease(host, leases.new_claim_state(host.session, spec), QUEUE, timeout_s)
        if held is None:
            return False
        await do_work(host)
        return await release_lease(host, held)
