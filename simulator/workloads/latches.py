"""A workload with a latch that is counted down, waited for and reset, all at once."""

from holdfast.contract import Capabilities
from holdfast.core import latch
from holdfast.errors import AcquireTimeout, HoldfastError
from holdfast.lab.checkers import Verdict, progress
from holdfast.lab.history import Event
from holdfast.model import NEVER_S

from ..checks.calls import Call, calls_of
from ..clocks import DRIFT
from ..host import Exposed, Host, Interrupted
from ..plan import Plan
from .base import Workload, do_work
from .slow_records import slowed


def parties_of(plan: Plan) -> int:
    return 1 + plan.seed % 3


class Latch(Workload):
    """Hosts count down under a few names, which they repeat. Whoever sees the latch open may reset it."""

    protocol = "latch"
    ttls_s = (1.0, 3.0)
    favoured = ("kill", "pause")
    round_s = 3.0

    @classmethod
    def runs_on(cls, engine: Capabilities) -> bool:
        return engine.cells

    async def round(self, host: Host) -> bool:
        await do_work(host)
        for _ in range(4):
            left = await self._call(host, host.random.choice(("count", "count", "count", "wait", "wait", "remaining")))
            if left is None:
                return False
            if left == 0 and host.random.random() < 0.7:
                await self._call(host, "reset")
        return True

    async def _call(self, host: Host, op: str) -> int | None:
        """Make and record a call. Return how many parties it says are missing, or None after an error."""
        session, id, size = host.session, host.new_id(), parties_of(host.plan)
        rules = latch.rules(session.engine.capabilities, "x", size, host.ttl_s())
        party, timeout_s = f"p{host.random.randrange(size + 1)}", 3 * host.plan.ttl_s * host.random.random()
        reads: list[float] = []
        rules = rules._replace(record=slowed(host, rules.record, reads))
        host.note("call", id=id, op=op, key=rules.record.lock.address, party=party, timeout_s=timeout_s)
        left = 0
        try:
            with Exposed(host):
                if op == "count":
                    left = await latch.count_down(session, rules, party)
                elif op == "remaining":
                    left = await latch.remaining(session, rules)
                elif op == "wait":
                    await latch.wait(session, rules, timeout_s)
                else:
                    await latch.reset(session, rules)
        except AcquireTimeout:
            host.note("refused", id=id, first_read=reads[0])
            return size
        except HoldfastError, Interrupted:
            host.note("unknown", id=id)
            return None
        host.note("done", id=id, **({} if op == "reset" else {"left": left}))
        return left

    def judge(self, plan: Plan, events: list[Event]) -> list[Verdict]:
        return [progress.check(events), check_counts(plan, calls_of(events))]


def check_counts(plan: Plan, calls: list[Call]) -> Verdict:
    """Check that each answer has all counts that it must have, and only those that it may have.

    Also check that no wait times out if the latch was seen open during it.
    """
    verdict, size = Verdict("counts"), parties_of(plan)
    counts, resets = ([call for call in calls if call.begin["op"] == op] for op in ("count", "reset"))
    answers = [call for call in calls if "left" in call.end]
    for call in answers:
        verdict.checked += 1
        wiped_before = max((one.began for one in resets if one.settled < call.began), default=-NEVER_S)
        kept_after = max((one.settled for one in resets if one.began <= call.ended), default=-NEVER_S)
        may = {one.begin["party"] for one in counts if one.began <= call.ended and one.settled >= wiped_before}
        must = {
            one.begin["party"] for one in counts if kept_after < one.began and (one is call or one.settled < call.began)
        }
        counted = size - call.end["left"]
        if counted > len(may):
            verdict.add("early", f"{counted} parties were counted, but only {sorted(may)} had counted down", *call)
        elif counted < min(size, len(must)):
            verdict.add("lost", f"{counted} parties were counted, but {sorted(must)} had counted down", *call)
    for call in (call for call in calls if call.outcome == "refused"):
        verdict.checked += 1
        until = call.began + call.begin["timeout_s"] * (1 - DRIFT)
        for seen in answers:
            if not seen.end["left"] and call.end["first_read"] < seen.began and seen.ended < until:
                verdict.add("missed", "a wait timed out, though the latch was open during it", *call, seen.end)
    return verdict
