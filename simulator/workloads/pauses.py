"""A workload for the pause after an engine has forgotten its claims.

Its server runs in memory, and forgets or only restarts. Its clients are busy, idle, or forked from an idle parent, and
have leases of seconds, of 15 s and of an hour.
"""

from collections.abc import Sequence
from random import Random

from holdfast.core.locks import lease as leases
from holdfast.core.locks.options import QUEUE, LockSpec
from holdfast.lab.checkers import Verdict
from holdfast.model import Turnstile

from ..checks import pauses
from ..evictor import EVICTIONS
from ..faults import SERVER, Fault
from ..host import Held, Host
from ..plan import WILD, Plan
from .base import Workload, acquire_lease, release_lease

HOUR_S = 3600.0

LASTS_S = 100.0
"""For how long the hosts work. The losses come in the first half, so that there are clients after each pause."""

PACES_S = (3.0, 3.0, 15.0, 60.0)
"""The longest rest between two calls of a host. Each host draws one, so that some are busy and some are idle."""


class Pauses(Workload):
    """Hosts ask for free locks, and hold one lock for long, while the server forgets or only restarts.

    Their leases last seconds, 15 s or an hour. A host that is killed goes on as a new child of its idle parent.
    """

    protocol = "pauses"
    tasks = (1,)
    ttls_s = (3.0, 10.0)  # the scale of the faults, and the shortest lease
    idles = False

    @classmethod
    def fitted(cls, plan: Plan) -> Plan:
        random = Random(f"{plan.seed}:pauses")
        # A wrong clock or an eviction gives two holders whatever the pause is.
        faults = [fault for fault in plan.faults if fault.kind not in (*WILD, *EVICTIONS)]
        faults = [fault._replace(at=round(random.uniform(0, LASTS_S), 6)) for fault in faults]
        for kind in random.choice((["bounce"], ["forget"], ["forget"], ["forget"], ["forget", "forget"])):
            faults.append(Fault(round(random.uniform(1, LASTS_S / 2), 6), kind, SERVER, random.choice((0.1, 2.0))))
        for _ in range(random.choice((0, 2, 4))):
            faults.append(Fault(round(random.uniform(1, LASTS_S), 6), "kill", random.randrange(plan.hosts), 0.1))
        return plan.but(
            rounds=1,
            ttl_s=HOUR_S,
            least_ttl_s=plan.ttl_s,
            think_s=0.0,
            base_s=min(plan.base_s, 0.001),
            tame=all(fault.kind != "forget" for fault in faults),
            faults=tuple(sorted(faults)),
        )

    def check_final_state(self, hosts: Sequence[Host]) -> list[Verdict]:
        return pauses.Pauses(hosts[0].environment).verdicts()

    async def round(self, host: Host) -> bool:
        random = host.random
        pace_s = Random(f"{host.plan.seed}:{host.index}:pace").choice(PACES_S)
        while host.environment.scheduler.now < LASTS_S:
            await host.runtime.sleep(pace_s * random.random())
            if random.random() < 0.5:
                await self._take_free_lock(host)
            else:
                await self._hold(host)
        return True

    async def _take_free_lock(self, host: Host) -> None:
        ttl_s = host.random.choice((host.plan.least_ttl_s, pauses.LONGEST_S, HOUR_S))
        name = f"{pauses.FREE}-{host.new_id()}"
        if held := await _acquire(host, name, ttl_s, host.random.choice((0.0, 0.0, None))):
            await release_lease(host, held)

    async def _hold(self, host: Host) -> None:
        # A client waits for at most its own TTL, so one with a shorter lease would not wait out the others'.
        ttl_s = host.random.choice((pauses.LONGEST_S, HOUR_S, HOUR_S))
        if held := await _acquire(host, "x", ttl_s, host.random.choice((0.0, 0.0, 20.0))):
            await host.runtime.sleep(host.random.uniform(0, LASTS_S / 2))
            await release_lease(host, held)


async def _acquire(host: Host, name: str, ttl_s: float, timeout_s: float | None) -> Held | None:
    host.note("note", text=pauses.TTL, ttl_s=ttl_s)
    spec = LockSpec(Turnstile("lock", name, 1), ttl_s=ttl_s)
    return await acquire_lease(host, leases.new_claim_state(host.session, spec), QUEUE, timeout_s)
