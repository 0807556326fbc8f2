"""A workload in which leases travel between processes, in messages that may be delivered twice."""

import contextlib
from random import Random
from typing import NamedTuple

from holdfast.contract import Capabilities
from holdfast.core.locks import detaching
from holdfast.core.locks.lease import LeaseBase
from holdfast.core.locks.options import LockSpec
from holdfast.errors import HoldfastError, Misuse
from holdfast.lab.checkers import Verdict
from holdfast.lab.history import Event
from holdfast.model import Turnstile

from ..checks.agreement import check_acquired, prompt_s
from ..host import Exposed, Held, Host, Interrupted
from ..plan import Plan
from .base import Workload, release_lease
from .locks import acquire_lock, read_modify_write


class Message(NamedTuple):
    """A detached lease on its way, with what its first holder asked for."""

    text: str
    key: str
    max_hold_s: float | None


class Detaching(Workload):
    """Clients acquire a lock and detach it. Others attach it, work, and release it or detach it again.

    Some leases wait with the run's longest TTL, and some are attached with its shortest.
    """

    protocol = "detach"
    fair = False  # an attach begins after the waiters have asked, and yet comes before them

    @classmethod
    def runs_on(cls, engine: Capabilities) -> bool:
        return engine.ttl_s is None and not engine.tied

    async def round(self, host: Host) -> bool:
        plan, random = host.plan, host.random.random
        max_hold_s = plan.ttl_s * (0.5 + 2 * random()) if random() < 0.3 else None
        spec = LockSpec(
            Turnstile("lock", host.key(), 1), ttl_s=host.ttl_s(), renew=random() < 0.7, max_hold_s=max_hold_s
        )
        if (held := await acquire_lock(host, spec)) is None:
            return False
        await host.runtime.sleep(spec.ttl_s / 4 * random())
        await self._pass_on(host, held, max_hold_s)
        return True

    async def _pass_on(self, host: Host, held: Held, max_hold_s: float | None) -> None:
        """Detach a lease, and deliver its message once or twice, each time to any host."""
        host.write_lost(held)
        wait_s = host.plan.ttl_s if _names_a_ttl(host, f"detach {held.claim_state.claim.id}") else None
        try:
            text = await detaching.detach(host.session, held.lease, wait_s)
        except HoldfastError:
            await release_lease(host, held)
            return
        scheduler, random = host.environment.scheduler, host.random
        for _ in range(random.choice((1, 1, 2))):
            delay_s = held.claim_state.claim.ttl_s * random.choice((0.0, 0.1, 1.2)) * random.random()
            delivery = random.choice(host.environment.hosts), Message(text, held.key, max_hold_s)
            scheduler.at(scheduler.now + delay_s, None, self._deliver, delivery)

    def _deliver(self, delivery: tuple[Host, Message]) -> None:
        host, message = delivery
        if host.process is not None:
            host.runtime.spawn(self._attach(host, message), "attach")

    async def _attach(self, host: Host, message: Message) -> None:
        session, id = host.session, host.new_id()
        host.note("ask", key=message.key, id=id)
        ttl_s = host.plan.least_ttl_s if _names_a_ttl(host, f"attach {id}") else None
        try:
            with Exposed(host):
                detached = detaching.parse(session, message.text, ttl_s)
                claim_state = detached.claim_state
                lease = LeaseBase(session, claim_state)
                await detaching.attach(session, detached)
        except (HoldfastError, Interrupted) as trouble:
            host.note("gave_up", key=message.key, id=id, why=type(trouble).__name__)
            return
        check_acquired(host, claim_state)
        # The lease keeps its token, so the token stays out of the history. An attached lease is always renewed.
        held = host.own(id, message.key, claim_state, lease, token=False, renews=True, max_hold_s=message.max_hold_s)
        with contextlib.suppress(Misuse):  # the host has finished its own rounds, and closed its client
            await read_modify_write(host, held)
        if host.random.random() < 0.3 and not host.environment.is_finished:
            await self._pass_on(host, held, message.max_hold_s)
        else:
            await release_lease(host, held)

    def rest_s(self, plan: Plan) -> float:
        return super().rest_s(plan) + 2 * plan.work_s + 4 * plan.ttl_s

    def judge(self, plan: Plan, events: list[Event]) -> list[Verdict]:
        return [*super().judge(plan, events), check_max_hold(events, prompt_s(plan, self.backend))]


def _names_a_ttl(host: Host, call: str) -> bool:
    """Draw whether a call passes ``ttl_s``. The host's own draws, on which saved plans depend, stay as they are."""
    return Random(f"{host.plan.seed} {call}").random() < 0.4


def check_max_hold(events: list[Event], slack_s: float) -> Verdict:
    """Check that all holders of a claim together hold it no longer than its ``max_hold_s``."""
    verdict = Verdict("max hold")
    owns: dict[str, Event] = {}
    held_s: dict[str, float] = {}
    for event in events:
        if event["what"] == "own" and event.get("max_hold_s"):
            owns[event["id"]] = event
        elif event["what"] == "lost" and (own := owns.pop(event["id"], None)):
            verdict.checked += 1
            total_s = held_s[own["claim"]] = held_s.get(own["claim"], 0.0) + event["at"] - own["at"]
            if total_s > own["max_hold_s"] * 1.01 + slack_s:
                verdict.add(
                    "too long", f"{own['claim']} was held for {total_s:.3f} s, beyond its max_hold_s", own, event
                )
    return verdict
