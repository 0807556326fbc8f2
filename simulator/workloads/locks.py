"""Workloads with locks, semaphores and read-write locks."""

from holdfast.contract import Capabilities
from holdfast.core.locks import lease as leases
from holdfast.core.locks.options import QUEUE, LockSpec
from holdfast.core.locks.waiting import Adaptive, Backoff, Poll, Strategy
from holdfast.model import UNBOUNDED, Turnstile

from ..host import Held, Host
from ..plan import LEAST_TTL_S, Plan
from .base import Workload, acquire_lease, do_work, increment, open_cell, release_lease
from .registers import count_from, read_register, register


def strategy_of(host: Host) -> Strategy:
    """Return a random way to wait for a lock: mostly in its queue, and sometimes by polling."""
    ttl_s = host.plan.ttl_s
    match int(host.random.random() * 12):
        case 0:
            return Adaptive(ttl_s / 100)
        case 1:
            return Backoff(ttl_s / 20, ttl_s / 2)
        case 2:
            return Poll(ttl_s / 5)
        case _:
            return QUEUE


class Lock(Workload):
    """A simulated workload in which clients acquire a lock, increment two shared counters, and release the lock.

    One counter is fenced: it refuses writes from former lock holders. The other relies on the lock alone.
    """

    protocol = "lock"

    async def round(self, host: Host) -> bool:
        held = await acquire_lock(host, LockSpec(Turnstile("lock", host.key(), 1), ttl_s=host.ttl_s()))
        if held is None:
            return False
        await read_modify_write(host, held)
        return await release_lease(host, held)


class LongHolds(Lock):
    """Holders stay for many TTLs, so that a wrong belief which a failover leaves behind has time to show."""

    protocol = "long-holds"
    most_rounds = 1
    work_shares = (2.0, 4.0)
    favoured = ("failover",)
    idles = False

    @classmethod
    def fitted(cls, plan: Plan) -> Plan:
        """Mix the TTLs in every run. A claim then outlasts on one primary what expires on the other."""
        least_ttl_s = max(LEAST_TTL_S, plan.ttl_s / 5)
        return plan.but(least_ttl_s=least_ttl_s, base_s=min(plan.base_s, least_ttl_s / 100))


class Semaphore(Workload):
    """A simulated workload in which clients take different numbers of permits from a semaphore.

    In half of the runs the size of the semaphore changes meanwhile, as during a rolling deployment.
    """

    protocol = "semaphore"

    @classmethod
    def runs_on(cls, engine: Capabilities) -> bool:
        return engine.weighted

    def capacity(self, plan: Plan) -> int:
        return max(plan.permits)

    async def round(self, host: Host) -> bool:
        plan = host.plan
        before, after = plan.permits
        is_upgraded = host.index % 2 or host.rounds_left <= plan.rounds / 2
        permits = after if is_upgraded else before
        weight = 1 + int(host.random.random() * permits) if host.random.random() < 0.5 else 1
        held = await acquire_lock(
            host, LockSpec(Turnstile("semaphore", host.key(), permits), weight, ttl_s=host.ttl_s())
        )
        if held is None:
            return False
        await do_work(host)
        return await release_lease(host, held)


class ReadWrite(Workload):
    """A simulated workload with a read-write lock: clients read together, and sometimes one writes alone."""

    protocol = "rwlock"
    writers = 0.4

    @classmethod
    def runs_on(cls, engine: Capabilities) -> bool:
        return engine.weighted

    def capacity(self, plan: Plan) -> int:
        return UNBOUNDED

    async def round(self, host: Host) -> bool:
        writes = host.random.random() < self.writers
        turnstile = Turnstile("rwlock", host.key(), UNBOUNDED)
        held = await acquire_lock(host, LockSpec(turnstile, UNBOUNDED if writes else 1, ttl_s=host.ttl_s()))
        if held is None:
            return False
        if writes:
            await read_modify_write(host, held)
        else:
            await do_work(host)
            if held.lease.is_held:
                id = host.new_id()
                host.note("call", id=id, op="read", key=register(held.key))
                host.note("done", id=id, value=host.environment.files.get(register(held.key)))
        return await release_lease(host, held)


class ManyReaders(ReadWrite):
    """Dozens of tasks on each host read, and few write, so that one release admits more waiters than a batch has."""

    protocol = "crowd"  # a new name would give each seed another plan
    writers = 0.05
    most_rounds = 1
    tasks = (4, 4, 4, 8, 8, 8, 8, 60)
    ttls_s = (3.0, 10.0)


async def acquire_lock(host: Host, spec: LockSpec) -> Held | None:
    """Acquire a lock for a simulated client. Return None if the attempt fails.

    Chance decides whether the client waits in the lock's queue or polls, and whether it uses a timeout.
    """
    ttl_s, random = spec.ttl_s, host.random
    timeout_s = None if random.random() < 0.7 else ttl_s * 3 * random.random()
    return await acquire_lease(host, leases.new_claim_state(host.session, spec), strategy_of(host), timeout_s)


async def read_modify_write(host: Host, held: Held) -> None:
    """Increment two shared counters under the lease ``held``, with a pause between reading and writing them.

    The first counter is fenced: it refuses writes from former lock holders. The second relies on the lock alone.
    """
    seen = read_register(host, held)
    opening = await open_cell(host, held.key, held)
    await do_work(host)
    if opening is not None:
        await increment(host, opening)
    count_from(host, held, seen)
