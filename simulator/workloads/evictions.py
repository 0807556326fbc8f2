"""A workload in which supervised holders are asked to leave before they are evicted."""

import contextlib
import itertools

from holdfast.contract import Capabilities
from holdfast.core import eviction
from holdfast.core.locks.options import QUEUE
from holdfast.errors import HoldfastError
from holdfast.lab.checkers import Verdict
from holdfast.lab.history import Event
from holdfast.model import NEVER_S, Turnstile

from ..checks.agreement import prompt_s, settle_s
from ..checks.breaches import Assumption
from ..host import Exposed, Host, Interrupted
from ..plan import Plan
from .base import Workload, acquire_lease, release_lease

POLLS = 4
"""How many times in a TTL a holder looks for requests."""

SPARE_S = 2 * eviction.POLL_S
"""How much longer a patient evictor waits than a holder needs to leave."""


class Evictions(Workload):
    """Hosts hold locks as `holdfast run` does, and evict one another as `holdfast evict` does.

    Only an eviction that has timed out excuses a second holder. The host with the index 1 is not supervised.
    """

    protocol = "evictions"
    ttls_s = (1.0, 3.0)
    work_shares = (1.0, 2.0)
    round_s = 1.0

    @classmethod
    def runs_on(cls, engine: Capabilities) -> bool:
        return engine.groups

    def begin(self, host: Host) -> None:
        if host.index != 1:
            host.session.numbers = itertools.count(eviction.SUPERVISED_FROM + next(host.session.numbers))

    async def round(self, host: Host) -> bool:
        turnstile = Turnstile("lock", host.key(), 1)
        if host.random.random() < 0.5:
            with contextlib.suppress(HoldfastError, Interrupted), Exposed(host):
                await self._evict(host, turnstile)
        held = await acquire_lease(host, host.session.new_claim_state(turnstile, 1, host.ttl_s()), QUEUE, None)
        if held is None:
            return False
        until = host.runtime.now() + 2 * host.plan.work_s * host.random.random()
        while host.runtime.now() < until and not held.claim_state.ended:
            await host.runtime.sleep(host.plan.ttl_s / POLLS)
            with contextlib.suppress(HoldfastError):
                if held.claim_state in await eviction.asked_to_leave(host.session):
                    host.note("asked", claim=held.claim_state.claim.id)
                    break
        await release_lease(host, held)
        return True

    async def _evict(self, host: Host, turnstile: Turnstile) -> None:
        session, environment, plan = host.session, host.environment, host.plan
        for claim in (await session.call(session.engine.look(turnstile))).admitted:
            if not eviction.is_supervised(claim.id):
                continue
            enough_s = plan.ttl_s / POLLS + 3 * prompt_s(plan, host.backend) + SPARE_S
            timeout_s, began = host.random.choice((0.0, enough_s / 4, enough_s, enough_s)), environment.scheduler.now
            host.note("evicts", claim=claim.id, owner=claim.owner)
            if await eviction.ask_to_leave(session, {claim.id: turnstile}, timeout_s):
                if (
                    timeout_s == enough_s
                    and environment.breaches.disturbed_until(turnstile.address) + settle_s(plan) < began
                    and not _has_missed_leave(host, claim.id, began + timeout_s)
                ):
                    host.note("ignored", key=turnstile.address, claim=claim.id)
                await self._force(host, turnstile, claim.id)
            else:
                await eviction.remove_claim(session, turnstile, claim.id)

    async def _force(self, host: Host, turnstile: Turnstile, claim_id: str) -> None:
        """Remove a claim that may still be held, and record when that can have taken effect."""
        environment, plan = host.environment, host.plan
        began = environment.scheduler.now
        until = max(began, plan.calm_at) + settle_s(plan)  # without a reply, the request may arrive after any fault
        environment.note(
            "fault", who=host.name, kind="evict", of=turnstile.address, until=until, claims=[claim_id], waited=[]
        )
        fault = environment.events[-1]
        breach = environment.breaches.evicted(Assumption.NO_EVICTION, turnstile.address, began, until)
        await eviction.remove_claim(host.session, turnstile, claim_id)
        fault["until"] = breach.over = environment.scheduler.now
        breach.until -= until - environment.scheduler.now

    def judge(self, plan: Plan, events: list[Event]) -> list[Verdict]:
        verdict, meant = Verdict("evictions"), set[str]()
        for event in events:
            verdict.checked += event["what"] in ("evicts", "asked")
            if event["what"] == "evicts":
                meant.add(event["claim"])
                if event["owner"] == "h1":
                    verdict.add("unsupervised", f"{event['claim']} was taken for a supervised claim", event)
            elif event["what"] == "asked" and event["claim"] not in meant:
                verdict.add("another", f"{event['claim']} left, though nobody wanted to evict it", event)
            elif event["what"] == "ignored":
                verdict.add("ignored", f"{event['claim']} was removed by force, though it looked for requests", event)
        return [verdict, *super().judge(plan, events)]


def _has_missed_leave(host: Host, claim_id: str, timeout_at: float) -> bool:
    """Return whether a holder has left, but a pause has kept its evictor from seeing that before ``timeout_at``.

    The evictor looks again after a pause, unless its time is up. So the pause must take all its spare time.
    """
    if any(stored_id == claim_id for _, stored_id, _ in host.backend.status()):
        return False
    own_events = [event for event in host.environment.events if event.get("who") == host.name]
    last_look_at = timeout_at - prompt_s(host.plan, host.backend)
    paused_at = NEVER_S
    for event in own_events:
        if event["what"] == "paused":
            paused_at = event["at"]
        elif event["what"] == "resumed" and event["at"] >= max(last_look_at, paused_at + SPARE_S):
            return True
    return False
