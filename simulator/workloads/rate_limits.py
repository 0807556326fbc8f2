"""A workload with a rate limit."""

from holdfast.contract import Capabilities
from holdfast.core import rate_limit
from holdfast.errors import HoldfastError
from holdfast.lab.checkers import Verdict, progress
from holdfast.lab.history import Event

from ..checks.agreement import prompt_s
from ..clocks import DRIFT
from ..host import Exposed, Host, Interrupted
from ..plan import Plan
from .base import Workload


class RateLimit(Workload):
    """Clients wait for a limit of two to four calls in a period, give up waiting, or only ask whether they may call.

    On even seeds, some calls have a weight. The other seeds cover the paths for limits without any.
    """

    protocol = "rate"
    tasks = (1, 2, 4)
    ttls_s = (1.0, 10.0, 60.0)

    @classmethod
    def runs_on(cls, engine: Capabilities) -> bool:
        return engine.weighted and engine.ttl_s is None and not engine.tied

    async def round(self, host: Host) -> bool:
        plan, environment, random = host.plan, host.environment, host.random.random
        rules = rate_limit.rules(host.session.engine.capabilities, "x", plan.permits[0], plan.ttl_s)
        await host.runtime.sleep(plan.ttl_s / 4 * random())
        id, began = host.new_id(), environment.scheduler.now
        host.note("call", id=id, op="pass", key=rules.turnstile.address)
        has_weights = plan.seed % 2 == 0
        weight = 1 + int(plan.permits[0] * random()) if has_weights and random() < 0.3 else 1
        try:
            with Exposed(host):
                if random() < 0.2:
                    if has_weights:
                        await rate_limit.remaining(host.session, rules)
                    passed = await rate_limit.take(host.session, rules, weight)
                else:
                    timeout_s = None if random() < 0.7 else plan.ttl_s * random()
                    await rate_limit.wait(host.session, rules, timeout_s, weight)
                    passed = True
        except HoldfastError, Interrupted:
            passed = False
        if not passed:
            host.note("refused", id=id)
            return False
        # The period begins when the engine counts the call. If nothing was disturbed, that was a moment ago.
        if environment.breaches.disturbed_until(rules.turnstile.address) < began:
            began = max(began, environment.scheduler.now - prompt_s(plan, host.backend))
        host.note("done", id=id, counted_after=began, weight=weight)
        return True

    def judge(self, plan: Plan, events: list[Event]) -> list[Verdict]:
        return [progress.check(events), check_rate(events, plan.permits[0], plan.ttl_s * (1 - DRIFT))]


def check_rate(events: list[Event], calls: int, per_s: float) -> Verdict:
    """Check that no period has more than ``calls`` calls that were certainly counted in it."""
    verdict = Verdict("rate")
    passed = [event for event in events if "counted_after" in event]
    for last, event in enumerate(passed):
        verdict.checked += 1
        within = [one for one in passed[: last + 1] if one["counted_after"] + per_s > event["at"]]
        counted = sum(one.get("weight", 1) for one in within)
        if counted > calls:
            verdict.add("too many", f"{counted} calls passed a limit of {calls} in {per_s:g} s", *within)
    return verdict
