"""A workload with a barrier that is used round after round."""

from collections.abc import Sequence

from holdfast.contract import Capabilities
from holdfast.core import barrier
from holdfast.errors import AcquireTimeout, HoldfastError
from holdfast.lab.checkers import Verdict
from holdfast.lab.history import Event
from holdfast.model import NEVER_S

from ..checks.agreement import settle_s
from ..checks.calls import Call, calls_of
from ..host import Exposed, Host, Interrupted
from ..plan import Plan
from .base import Workload, do_work
from .slow_records import slowed


def parties_of(plan: Plan) -> int:
    """Return the size of the barrier: all tasks of all hosts, or fewer, so that rounds open without a slow one."""
    return plan.hosts * plan.tasks if plan.seed % 3 == 0 else min(plan.hosts * plan.tasks, 1 + plan.seed % 3)


class Barrier(Workload):
    """Tasks meet at a barrier, with or without names and timeouts, until each host has passed often enough."""

    protocol = "barrier"
    tasks = (1, 1, 2)
    ttls_s = (1.0, 3.0)
    favoured = ("kill", "pause")
    idles = False
    round_s = 0.5
    settle_s = 15.0

    @classmethod
    def runs_on(cls, engine: Capabilities) -> bool:
        return engine.groups and engine.cells

    @classmethod
    def fitted(cls, plan: Plan) -> Plan:
        return plan.but(constants=(*plan.constants, ("core.barrier.REMEMBERED", 1))) if plan.seed % 5 < 2 else plan

    def patience_s(self, plan: Plan) -> float:
        return 3 * super().patience_s(plan)  # others may take a host's place in many rounds

    def start(self, host: Host) -> None:
        for task in range(host.plan.tasks):
            host.runtime.spawn(self._meet(host, f"{host.name}.{task}" if host.plan.seed % 2 else None), "work")

    async def _meet(self, host: Host, party: str | None) -> None:
        """Wait at the barrier again and again, since the other hosts need partners."""
        while not host.environment.is_finished:
            if not host.rounds_left:
                host.environment.finished(host.index)
            await do_work(host)
            if await self._wait(host, party):
                host.count_round()
            await host.runtime.sleep(0.1 * host.random.random())

    async def _wait(self, host: Host, party: str | None) -> bool:
        plan, id, random = host.plan, host.new_id(), host.random.random
        rules = barrier.rules(host.session.engine.capabilities, "x", parties_of(plan), host.ttl_s())
        rules = rules._replace(record=slowed(host, rules.record, []))
        timeout_s = None if random() < 0.6 else host.random.choice((0.0, plan.work_s, plan.ttl_s)) * random()
        host.note("call", id=id, op="wait", key=rules.turnstile.address, party=party or id)
        try:
            with Exposed(host):
                number = await barrier.Arrival(host.session, rules, party).wait(timeout_s)
        except AcquireTimeout:
            host.note("refused", id=id)
        except (HoldfastError, Interrupted) as trouble:
            host.note("unknown", id=id, why=type(trouble).__name__)
        else:
            disturbed_until = host.environment.breaches.disturbed_until(rules.turnstile.address)
            host.note("done", id=id, round=number, disturbed_until=disturbed_until)
            return True
        return False

    def check_final_state(self, hosts: Sequence[Host]) -> list[Verdict]:
        verdict = Verdict("meetings")
        verdict.checked += 1
        if not hosts[0].environment.is_finished:
            verdict.add("stuck", f"{[host.name for host in hosts if host.rounds_left]} did not pass often enough")
        return [verdict]

    def judge(self, plan: Plan, events: list[Event]) -> list[Verdict]:
        return [check_rounds(plan, calls_of(events))]


def check_rounds(plan: Plan, calls: list[Call]) -> Verdict:
    """Check that each round had exactly as many parties as the barrier.

    Those who did not return its number must have been killed or have got an error, other than a timeout. So a round
    is short if it opens early, or counts a party that then times out, or that does not notice.
    """
    verdict, size = Verdict("rounds"), parties_of(plan)
    kept = max(2, barrier.REMEMBERED // size)
    for number in sorted({call.end["round"] for call in calls if call.outcome == "done"}):
        verdict.checked += 1
        passed = [call for call in calls if call.end.get("round") == number]
        first = min(passed, key=lambda call: call.ended)
        present = {call.begin["party"] for call in passed}
        silent = [
            call
            for call in calls
            if call.began <= first.ended
            and (call.outcome in ("killed", "unknown") or call.end.get("round", 0) >= number + kept)
        ]
        full_at = max(call.began for call in passed)
        expired_at = full_at - settle_s(plan) if first.end["disturbed_until"] < full_at else -NEVER_S
        recent = [call for call in silent if max(call.ended, first.end["disturbed_until"]) > expired_at]
        shown = [call.end for call in passed]
        if len(present) > size:
            verdict.add("too many", f"{len(present)} parties passed round {number} of a barrier for {size}", *shown)
        elif len(present | {call.begin["party"] for call in silent}) < size:
            verdict.add("short", f"round {number} had only {sorted(present)} of {size} parties", *shown)
        elif len(present | {call.begin["party"] for call in recent}) < size:
            verdict.add("dead", f"round {number} counted a party whose lease had ended long ago", *shown)
    return verdict
