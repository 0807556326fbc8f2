"""The workload with sticky locks: the tasks of a host share the lease that their client keeps."""

from __future__ import annotations

from holdfast.core.claim_state import ClaimState
from holdfast.core.locks.kept_lease import StickyUse
from holdfast.core.locks.lease import LeaseBase
from holdfast.core.locks.options import LockSpec
from holdfast.core.locks.sticky import StickyBase
from holdfast.errors import HoldfastError, LeaseLost
from holdfast.model import Turnstile

from .host import Exposed, Host, Interrupted
from .locks import read_modify_write
from .workload import Workload


class Lease(StickyBase, LeaseBase):
    """What a task gets for one use of a sticky lock, whose lease its client keeps."""

    __slots__ = ()

    def end_use(self) -> ClaimState | None:
        """End the use of the lock. Return what has to be released, if anything."""
        return self._end_use()


class Sticky(Workload):
    """A simulated workload in which the tasks of a client use one kept lease in turns."""

    protocol = "sticky"
    fair = False
    tasks = (2,)
    closes = 1.0  # otherwise the client would keep its leases

    async def round(self, host: Host) -> bool:
        plan, random, sticky_leases = host.plan, host.random.random, host.session.sticky_leases
        turnstile = Turnstile("lock", host.key(), 1)
        spec = LockSpec(turnstile, ttl_s=plan.ttl_s, sticky=True, batch_s=plan.work_s * random())
        id, use = host.new_id(), StickyUse()
        lease = Lease(host.session, use, "pass")
        host.note("ask", key=turnstile.address, id=id)
        try:
            with Exposed(host):
                if not sticky_leases.reuse(use, spec):
                    await sticky_leases.acquire(use, spec, None if random() < 0.7 else plan.ttl_s * 3 * random())
        except (HoldfastError, Interrupted) as trouble:
            host.note("gave_up", key=turnstile.address, id=id, why=type(trouble).__name__)
            return False
        held = host.own(id, turnstile.address, use.claim_state, lease, token=False)  # several uses share one token
        await read_modify_write(host, held)
        host.write_lost(held)
        try:
            claim_state = lease.end_use()
            if claim_state is not None:
                await host.session.release(claim_state)
        except LeaseLost:
            return False
        return True
