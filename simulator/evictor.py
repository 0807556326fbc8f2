"""A simulated administrator who removes holders and waiters from locks by force. It runs the same
code as ``holdfast evict``.
"""

import contextlib

from holdfast.core.eviction import remove_claim
from holdfast.errors import HoldfastError
from holdfast.lab.storm.intended_effects import surely_waited
from holdfast.model import ClaimView, Snapshot, Turnstile

from .backends.base import Backend
from .checks.breaches import Assumption
from .clocks import EPOCH_S, Clock
from .environment import Environment
from .host import Host

WAITER, HOLDER, ALL = "evict waiter", "evict holder", "evict all"
EVICTIONS = (WAITER, WAITER, HOLDER, ALL)
"""The faults that remove clients from a lock by force: one waiter, one holder, or everyone.

A fault is picked from this tuple at random. `WAITER` is listed twice to double its chance.
"""

LOOKS = 12
"""How many times a simulated administrator searches the locks for a client to evict before giving up."""


class Operator(Host):
    """A simulated administrator's process. Like ``holdfast evict``, it removes clients from one
    lock by force and then ends.
    """

    def __init__(self, environment: Environment, backend: Backend, whom: str) -> None:
        index = environment.plan.hosts
        clock = Clock(environment.scheduler, 1.0, 1000.0 * (1 + index), EPOCH_S)
        super().__init__(environment, backend, index, clock)
        self.name = "operator"
        self._whom = whom

    def start(self) -> None:
        self.connect()
        self.runtime.spawn(self._work(), "evict")

    def stop(self) -> None:
        """Kill this simulated process, if it is still running."""
        if self.process is not None:
            self.environment.scheduler.kill(self.process)
            self.process = None

    async def _work(self) -> None:
        """Poll the simulated locks until one has a holder or waiter of the wanted kind, and evict it.

        Give up after `LOOKS` attempts.
        """
        session = self.session
        for _ in range(LOOKS):
            for turnstile in list(self.environment.turnstiles.values()):
                try:
                    before = await session.call(session.engine.look(turnstile))
                    if chosen := self._chosen(before):
                        await self._evict(turnstile, before, chosen)
                        return
                except HoldfastError:  # the server could not be reached
                    continue
            await self.runtime.sleep(self.plan.ttl_s / 20)

    def _chosen(self, queue: Snapshot) -> list[ClaimView]:
        """Pick the clients to evict from ``queue``, a snapshot of a lock's holders and waiters.

        Depending on the kind of simulated fault, that is a random waiter, a random holder, or everyone.
        """
        if self._whom == ALL:
            return list(queue.claims)
        found = queue.waiting if self._whom == WAITER else queue.admitted
        return [self.random.choice(found)] if found else []

    async def _evict(self, turnstile: Turnstile, before: Snapshot, chosen: list[ClaimView]) -> None:
        """Remove the clients ``chosen`` from the lock ``turnstile`` by force, starting at the end of the list.

        The event log gets two lists: the clients that were certainly still waiting, and those that may have held the
        lock. To tell them apart, the lock's queue is compared with ``before``, a snapshot taken before the removal.
        """
        session, began = self.session, self.environment.scheduler.now
        fair = session.engine.capabilities.fair
        # For a semaphore, `before.capacity` is the number of permits that its newest client specified. Other clients
        # may have specified more, so use the highest number in this run.
        capacity = max(self.plan.permits) if turnstile.resizable else before.capacity
        may_have_held, waited = {claim.id: None for claim in chosen}, list[str]()
        breaches, killed_at = self.environment.breaches, began + self.plan.ttl_s
        breach = breaches.evicted(Assumption.NO_EVICTION, turnstile.address, began, killed_at)
        try:
            for claim in reversed(chosen):
                await remove_claim(session, turnstile, claim.id)
                after = await session.call(session.engine.look(turnstile))
                if surely_waited(claim, capacity, before.claims, after.claims, fair=fair):
                    del may_have_held[claim.id]
                    waited.append(claim.id)
        finally:  # Record the eviction even if this process is killed halfway through.
            breaches.all.remove(breach)
            broken = Assumption.NO_EVICTION if may_have_held else Assumption.PLACES_KEPT
            breaches.evicted(broken, turnstile.address, began, self.environment.scheduler.now)
            self.environment.events.append({
                "at": began, "what": "fault", "who": self.name, "kind": "evict", "of": turnstile.address,
                "until": self.environment.scheduler.now, "claims": list(may_have_held), "waited": waited,
            })  # fmt: skip


class Onlooker(Operator):
    """An operator who looks once at each turnstile, if the engine's clock has been set back.

    That makes leases longer, and revives any expired claim that is still stored. An engine cuts them when it next
    touches them.
    """

    async def _work(self) -> None:
        environment = self.environment
        if any(breach.assumption is Assumption.NO_STEP_BACK for breach in environment.breaches.all):
            for turnstile in list(environment.turnstiles.values()):
                with contextlib.suppress(HoldfastError):
                    await self.session.call(self.session.engine.look(turnstile))
