"""The workloads of the public API find bugs: each planted one fails one of the first seeds, in the right check."""

from typing import Any, NamedTuple

import pytest

from holdfast import aio
from holdfast._insides.call_stack import Origin
from holdfast._runtime.blocks import Block
from holdfast.core import (
    barrier,
    cell,
    claim_layers,
    election,
    eviction,
    hand_over,
    latch,
    once,
    worker_ids,
)
from holdfast.core.claim_state import ClaimState
from holdfast.core.groups.nodes import GroupNodes
from holdfast.core.groups.roster import Roster
from holdfast.core.locks import both, several
from holdfast.core.locks.kept_lease import KeptLease
from holdfast.core.locks.lease import LeaseBase
from holdfast.core.once import queued
from holdfast.core.ownership import nested_holds
from holdfast.core.partitions import assignment, loads, preferences
from holdfast.core.partitions.assigner import Assigner
from holdfast.core.partitions.membership import Membership
from holdfast.engines.common.queue_change import QueueChange
from holdfast.engines.memory import MemoryEngine
from holdfast.hooks.event import HookReporter
from holdfast.routing.health import FleetHealth, RoutedCall
from holdfast.routing.routes import Routes
from simulator.plan import Plan
from simulator.protocols import plan_of
from simulator.simulation import run
from tests.support.planting import rewrite

SEEDS = range(1, 1500)


class Bug(NamedTuple):
    """A change of one function's source, and the violation by which a workload must show it."""

    protocol: str
    violation: str
    owner: Any
    function: str
    right: str
    wrong: str
    seeds: range = SEEDS

    def plant(self, patch: pytest.MonkeyPatch) -> None:
        rewrite(patch, self.owner, self.function, self.right, self.wrong)


BUGS = {
    "a tick runs on both sides of a boundary": Bug(
        "once-per", "once: tick twice", once.Periods, "due", "< self.slack_s", "< 0"
    ),
    "a tick just before a boundary is dropped": Bug(
        "once-per", "once: dropped", once.Periods, "due", "if is_next and", "if False and"
    ),
    "a duplicate that has waited does not look again": Bug(
        "once", "once: twice", once.KeyRun, "begin", "if await self.is_done()", "if False"
    ),
    "a task removes the mark of the next": Bug(
        "queued-once", "once: twice", queued, "free_key", "mark.name, mark.id)", "mark.name)"
    ),
    "a duplicate is dropped for a send that is undecided": Bug(
        "queued-once", "once: not sent", queued, "find_sent_task", "mark.receipt_name", "mark.name"
    ),
    "a request reaches later leaders": Bug(
        "hand-over", "hand-over: stale", hand_over, "_wait_for_request", "== claim_state.claim.id", ""
    ),
    "nobody steps aside for the named successor": Bug(
        "hand-over", "hand-over: detour", election.Candidacy, "take",
        "await should_step_aside", "False and should_step_aside",
    ),
    "any leader counts as the named one": Bug(
        "hand-over", "hand-over: another", hand_over._Asking, "_is_wanted", "if self._to is None", "if True"
    ),
    "the last request is not withdrawn": Bug(
        "hand-over", "requests: left", hand_over, "hand_over", "await asking.withdraw()", "pass"
    ),
    "a leader whose record was replaced is never asked": Bug(
        "hand-over", "progress", election, "_state_of", "record.token >= leader.token", "record.token == leader.token"
    ),
    "an update is not published": Bug(
        "leader-records", "records: outdated", election.Candidacy, "update", "await cells.put(", "("
    ),
    "a lost leader's block runs on": Bug(
        "lost-leaders", "promises: the loss of a leadership cancels", aio.Election, "campaign",
        "term, cancel_on_lost)", "term, False)",
    ),
    "a loss before the block cancels nothing": Bug(
        "lost-leaders", "promises: the loss of a leadership cancels", LeaseBase, "on_lost",
        'if self._claim_state.ended == "lost"', "if False",
    ),
    "a lost leader gets a bare cancellation": Bug(
        "lost-leaders", "promises: a cancelled block raises LeaseLost", aio.Lease, "_exit",
        "await self._end_cancelled(self.release(), error)", "pass",
    ),
    "a leader that stops leaves its claim": Bug(
        "lost-leaders", "promises: the claim of a former leader", ClaimState, "_end_unsure",
        ", leave_at=now", "",
    ),
    "Both returns a lease that has ended": Bug(
        "both", "agreement: ended lease", both, "acquire", " and lease.is_held", ""
    ),
    "Both trusts an old lock that has expired": Bug(
        "both", "promises: Both holds the old lock", both, "acquire", "await old.renew()", "True"
    ),
    "Both keeps the old lock after a failure": Bug(
        "both", "progress", both, "_undo", "await old.undo()", "pass"
    ),
    "a block leaves its task open to cancellation": Bug(
        "lock-uses", "promises: the loss of a lease cancels no task", aio.Lock, "_exit",
        "if entry.is_release_counted and", "if False and",
    ),
    "a sticky lock keeps the options of its first use": Bug(
        "lock-uses", "promises: a lease ends after max_hold_s", KeptLease, "suits", "spec is self.spec", "True"
    ),
    "an inner release frees a reentrant lock": Bug(
        "lock-uses", "promises: only the outermost", LeaseBase, "_let_go",
        "shares.remove(id(self))", "shares.clear()"
    ),
    "a thread's next job uses the lock of the last": Bug(
        "threads", "promises: the thread's next job", Origin, "seems_other_work",
        "if self._job is None", "if True"
    ),
    "all generators of a thread are one holder": Bug(
        "threads", "promises: another generator", Origin, "seems_other_work", "if asking and", "if False and"
    ),
    "a generator loses its lock in another thread": Bug(
        "threads", "promises: a reentrant lock lets", nested_holds, "_near",
        "*filter(_encloses_caller, moved), ", "",
    ),
    "a block whose exit is skipped keeps its lock": Bug(
        "threads", "promises: a lease ends with its block", Block, "_finish",
        "if manager is None or", "if True or",
    ),
    "a lease that Ctrl-C orphans is kept": Bug(
        "lock-uses", "progress", LeaseBase, "_give_up",
        "self._session.registry.release_unused(self._claim_state)", "self._claim_state.handle = None",
    ),
    "a hook hears of two ends": Bug(
        "lock-uses", "hooks: order", HookReporter, "_next_kind", "self._is_over = True", "pass"
    ),
    "an extension counts before the engine has confirmed it": Bug(
        "extend", "admission", claim_layers, "extend", "end = validity.hold_until if",
        "validity.deadline = until; end = validity.hold_until if",
    ),
    "a short extension shortens a lease": Bug(
        "extend", "promises: an extended lease lasts", claim_layers, "extend", "max(end, until)", "until"
    ),
    "an extended lease is renewed for ever": Bug(
        "extend", "promises: a lease without progress", claim_layers, "extend", "max(end, until)", "1e9"
    ),
    "locks are taken in the caller's order": Bug(
        "several", "progress", several, "specs", "sorted(texts)", "names"
    ),
    "a set includes a lock that was lost during the wait": Bug(
        "several", "agreement: ended lease", several.Gathering, "run", "if all(", "if 1 or all("
    ),
    "a wait counts as held": Bug(
        "claimants", "promises: held and waiting", QueueChange, "admit", "self._moment.now - entry.entered_at", "0"
    ),
    "a mistaken None deletes an entry": Bug(
        "mistakes", "promises: a mistake is refused", cell, "entry", "if value is None", "if False"
    ),
    "a reader is not told why it cannot open a cell": Bug(
        "mistakes", "promises: a refusal says", cell, "open_cell", "< claim_state.turnstile.capacity", "< 0"
    ),
    "a result that is no JSON leaves no record": Bug(
        "mistakes", "promises: a key whose result", once.KeyRun, "finish", "await self._write()",
        "why_not_stored or await self._write()",
    ),
    "two live members have one name": Bug(
        "mistakes", "promises: a member that clashes", Membership, "check_name_is_free", "if not former", "if True"
    ),
    "a put skips the changes of entries": Bug(
        "cell-entries", "promises: a holder reads", MemoryEngine, "put", ", changes)", ", changes[:1])"
    ),
    "a barrier opens one party early": Bug(
        "barrier", "rounds: short", barrier, "_parties", "return list(parties.values())",
        "return [*parties.values(), []]",
    ),
    "a party that times out does not shut out a slow opener": Bug(
        "barrier", "rounds: short", barrier.Arrival, "_withdraw",
        "update(session, self._open, session.runtime.now() + session.patience_s)", "read(session)",
    ),
    "a barrier forgets a slow party that is still queued": Bug(
        "barrier", "rounds: short", barrier.Arrival, "_open", " or id in queued", "", range(2281, 7500)
    ),
    "a barrier lets all who wait through": Bug(
        "barrier", "rounds: too many", barrier.Arrival, "_open", "parties[:size]", "parties"
    ),
    "a party that lost its place does not join again": Bug(
        "barrier", "meetings: stuck", barrier.Arrival, "_look_at_queue", "if is_queued:", "if True:"
    ),
    "a repeated count counts twice": Bug(
        "latch", "counts: early", latch, "count_down", ' or id in record["done"].split()', ""
    ),
    "a reset hides the opening from a slow waiter": Bug(
        "latch", "counts: missed", latch._LatchWait, "read_left", 'record["opened"] > self._first["opened"]', "False"
    ),
    "a worker trusts its look at a number": Bug(
        "worker-ids", "admission", worker_ids._Pass, "_take_in_turn", "await leases.try_acquire(session, claim_state)",
        "await session.enter(claim_state, False) and not session.mark_held(claim_state)",
    ),
    "a worker trusts a scan that began before its call": Bug(
        "worker-ids", "numbers: skipped", worker_ids._Pass, "_take_in_turn", "scan.serial < self._serial", "False"
    ),
    "a number between two batches is skipped": Bug(
        "worker-ids", "numbers: skipped", worker_ids, "_batches", "start = end", "start = end + 1"
    ),
    "an eviction does not wait for the holder that it asked": Bug(
        "evictions", "admission", eviction, "_wait_until_gone",
        "{claim.id for queue in queues for claim in queue.claims}", "set()",
    ),
    "an eviction asks nobody": Bug(
        "evictions", "evictions: ignored", eviction, "ask_to_leave", "claims if timeout_s else ()", "()"
    ),
    "every holder obeys an eviction of another": Bug(
        "evictions", "evictions: another", eviction, "asked_to_leave",
        "[held[request.leader] for request in requests if request.leader in held]",
        "[*held.values()] if requests else []",
    ),
    "nobody is ever suspected": Bug(
        "health", "suspicions: dead", Roster, "update", "known.heartbeats.suspect_in_s <= 0", "False"
    ),
    "a ring believes an engine that has lost its data": Bug(
        "ring", "steadiness: dropped", GroupNodes, "_in_grace", "doubts.is_forgotten or ", "",
        range(28, 1500, 4)
    ),
    "a ring overlooks an outage that ended only some leases": Bug(
        "ring", "steadiness: dropped", GroupNodes, "_judge_listing", "gap_s > self._shortest_s / 2", "False",
        range(38, 1500, 4),
    ),
    "a ring keeps a draining member": Bug(
        "ring", "steadiness: undrained", GroupNodes, "_nodes_of", "if claim.id in self._draining", "if False"
    ),
    "a ring keeps the dead for ever": Bug("ring", "ring: missed", GroupNodes, "_in_grace", "now < until", "True"),
    "every call tests an avoided node": Bug(
        "router", "routes: trials", Routes, "_begin_trial", "now + MOST_REST_S", "now"
    ),
    "a router never takes a node back": Bug(
        "router", "promises: a node that is well again", Routes, "_choose", "is_first and is_resting", "False"
    ),
    "a router retries without a budget": Bug(
        "router", "routes: budget", Routes, "_cost_of_retry", "self._saved_retries < cost", "False"
    ),
    "a router avoids too many nodes": Bug(
        "router", "promises: not too many", FleetHealth, "_settle", " * self._rules.max_avoided", ""
    ),
    "a payment is retried or hedged": Bug(
        "router", "routes: twice", RoutedCall, "may_repeat", " and self.is_repeatable", ""
    ),
    "a new weight does not count": Bug(
        "balancing", "balanced: unshared", assignment.Assignment, "renewed", "preference.weight is not None",
        "False",
    ),
    "a wish is lost with the membership": Bug(
        "balancing", "balanced: weight", preferences.PreferenceWriter, "_write", "assigner.keep_preference(", "("
    ),
    "a decline never ends": Bug(
        "balancing", "balanced: still declined", preferences.PreferenceWriter, "accept_due",
        "preference.accepting(due)", "preference",
    ),
    "uneven loads move nothing": Bug(
        "balancing", "balanced: overloaded", loads.LoadReporter, "_store", "if assigner.known.is_uneven()", "if False"
    ),
}  # fmt: skip


def violations(plan: Plan) -> list[str]:
    return [f"{verdict.name}: {kind}" for verdict in run(plan).verdicts for kind in verdict.counts]


SLOW = (
    "locks are taken in the caller's order",
    "a request reaches later leaders",
    "nobody steps aside for the named successor",
    "a leader whose record was replaced is never asked",
)


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=pytest.mark.slow if name in SLOW or bug.protocol == "balancing" else ())
        for name, bug in BUGS.items()
    ],
)
def test_a_bug_planted_in_a_recipe_is_found(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    bug = BUGS[name]
    with monkeypatch.context() as patch:
        bug.plant(patch)
        plans = (plan_of(bug.protocol, seed) for seed in bug.seeds)
        plan = next((plan for plan in plans if any(one.startswith(bug.violation) for one in violations(plan))), None)
    assert plan is not None
    assert not violations(plan), "without the bug, the same seed is fine"


def test_a_grace_that_is_cut_short_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        for function in ("_ends_of_graces", "_next"):
            rewrite(patch, Assigner, function, "+ worker.grace_s", "+ worker.grace_s / 10")
        plans = (plan_of("partitions", seed) for seed in range(150, 1500))
        plan = next((plan for plan in plans if "grace: cut short" in violations(plan)), None)
    assert plan is not None
    assert not violations(plan), "without the bug, the same seed is fine"
