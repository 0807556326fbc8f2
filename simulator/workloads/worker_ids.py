"""A workload in which tasks take the smallest free worker id."""

from collections import Counter

from holdfast.aio import WorkerId
from holdfast.core import worker_ids
from holdfast.core.locks import lease as leases
from holdfast.errors import AcquireTimeout, HoldfastError
from holdfast.lab.checkers import Verdict, admission, progress
from holdfast.lab.history import Event
from holdfast.model import NEVER_S

from ..checks import fault_free
from ..checks.agreement import check_acquired, settle_s
from ..checks.calls import Call, calls_of
from ..checks.token_order import check_tokens
from ..host import Exposed, Host, Interrupted
from ..plan import Plan
from .base import Workload, do_work, release_lease


def count_of(plan: Plan) -> int:
    return (2, 3, 20)[plan.seed % 3]


def _disturbed_until(host: Host) -> float:
    keys = ["x", *(f"x/{number}" for number in range(count_of(host.plan)))]
    return max(map(host.environment.breaches.disturbed_until, keys))


class WorkerIds(Workload):
    """Tasks take a number, keep it for a while, and give it back. In some runs there are too few numbers."""

    protocol = "worker-ids"
    round_s = 0.5

    @classmethod
    def fitted(cls, plan: Plan) -> Plan:
        return plan.but(constants=(*plan.constants, ("core.worker_ids.FIRST_LOOKS", 1))) if plan.seed % 2 else plan

    async def round(self, host: Host) -> bool:
        plan, id = host.plan, host.new_id()
        timeout_s = None if host.random.random() < 0.7 else plan.ttl_s * host.random.random()
        host.note("call", id=id, op="take", key="x")
        try:
            with Exposed(host):
                lease = await worker_ids.acquire(host.session, WorkerId, "x", count_of(plan), host.ttl_s(), timeout_s)
        except AcquireTimeout:
            host.note("refused", id=id, number=count_of(plan), disturbed_until=_disturbed_until(host))
            return False
        except HoldfastError, Interrupted:
            host.note("unknown", id=id)
            return False
        claim_state, key = leases.claim_state_of(host.session, lease), f"worker:x/{lease.number}"
        check_acquired(host, claim_state)
        host.note("done", id=id, number=lease.number, disturbed_until=_disturbed_until(host))
        host.note("ask", key=key, id=id, weight=1)
        held = host.own(id, key, claim_state, lease)
        await do_work(host)
        was_held = await release_lease(host, held)
        host.note("gave_back", id=id)
        return was_held

    def judge(self, plan: Plan, events: list[Event]) -> list[Verdict]:
        # The number is known only at the end, so an `ask` does not say when its token was drawn.
        verdicts = [progress.check(events), *check_tokens(events, records_asks=False), admission.check(events)]
        return [*verdicts, check_smallest(plan, events), fault_free.check(events)]


def check_smallest(plan: Plan, events: list[Event]) -> Verdict:
    """Check that each number which an undisturbed call skipped was another task's at some time during the call."""
    verdict, calls = Verdict("numbers"), calls_of(events)
    gave_back = {event["id"]: event["at"] for event in events if event["what"] == "gave_back"}
    minorities = [event for event in events if event["what"] == "minority"]
    for call in calls:
        if "number" not in call.end or call.end["disturbed_until"] + settle_s(plan) > call.began:
            continue
        verdict.checked += 1
        others = [one for one in calls if one.began <= call.ended and one is not call]
        if any(_may_have_lost_one(one) and one.ended >= call.began for one in others):
            continue
        taken = {
            one.end["number"]
            for one in others
            if one.outcome == "done" and gave_back.get(one.begin["id"], NEVER_S) >= call.began
        }
        if free := sorted(set(range(call.end["number"])) - taken - _split_votes(call, minorities)):
            verdict.add("skipped", f"{call.begin['who']} skipped the free numbers {free}", *call)
    return verdict


def _split_votes(call: Call, minorities: list[Event]) -> set[int]:
    """Return the numbers for which two or more tries each got a minority of a quorum, during the call."""
    keys = Counter(one["key"] for one in minorities if one["since"] <= call.ended and one["at"] >= call.began)
    return {int(key.rpartition("/")[2]) for key, tries in keys.items() if tries >= 2}


def _may_have_lost_one(call: Call) -> bool:
    """Return whether a call may have had a number that it did not return, since it lost that before its first use."""
    return call.outcome in ("killed", "unknown") or call.end.get("disturbed_until", -NEVER_S) >= call.began
