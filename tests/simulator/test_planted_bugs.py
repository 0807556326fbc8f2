"""The simulator finds bugs: each planted bug fails one of the first seeds, in the right checker."""

from collections.abc import Callable, Sequence
from typing import Any

import pytest

from holdfast.core import session
from holdfast.core.claim_state import ClaimState, trusted_s
from holdfast.core.groups import watch
from holdfast.core.locks import contended, queueing
from holdfast.core.partitions.assignment import Assignment
from holdfast.core.partitions.callbacks import PartitionCallbacks
from holdfast.core.partitions.revocations import Revocations
from holdfast.core.partitions.worker import Worker
from holdfast.core.renewal import renewer
from holdfast.core.renewal.registry import ClaimRegistry
from holdfast.engines.common.queue_change import QueueChange
from holdfast.engines.memory import MemoryEngine
from holdfast.model import ADMITTED, NEVER_S, Claim, ClaimStatus, Signal, State, Turnstile
from simulator.backends.memory import Memory
from simulator.plan import Plan
from simulator.protocols import plan_of
from simulator.shrink import shrink
from simulator.simulation import Outcome, run
from simulator.story import story
from tests.support.planted_engines import NoFenceOnOpen, NoOwnerCheck, NoTombstones, NoVersion, OffByOne, TokensRestart
from tests.support.planting import rewrite

SEEDS = 1500
"""Most bugs fail one of the first dozens. For one that fails few of them, the search begins just before the first."""


# -- in engines


class Unfair(MemoryEngine):
    """Whoever waited least goes first."""

    class Changes(QueueChange):
        def admit(self) -> None:
            for id in self.claims.waiters[::-1]:
                entry = self.claims[id]
                self.claims.remove(id)
                self.claims[id] = entry
            super().admit()


class PassesSmallerSizes(MemoryEngine):
    """While the size of a semaphore changes, claims with the larger one pass waiting claims with the smaller one."""

    class Changes(QueueChange):
        def enter(self, claim: Claim, nowait: bool) -> ClaimStatus:
            status = super().enter(claim, nowait)
            if status.state is State.WAITING:
                entry = self.claims[claim.id]
                held = sum(one.claim.weight for one in self.claims.values() if one.admitted)
                self.claims[claim.id] = entry._replace(admitted=held + claim.weight <= entry.capacity)
                return self.status(claim.id)
            return status


class TellsTheEvicted(MemoryEngine):
    """Who was next in line when it came is told of its turn as the holder leaves, though it was evicted meanwhile."""

    def __init__(self, *given: Any) -> None:
        super().__init__(*given)
        self.next: dict[str, Claim] = {}  # by the id of the claim just ahead

    def _enter(self, turnstile: Turnstile, claim: Claim, nowait: bool) -> ClaimStatus:
        status = super()._enter(turnstile, claim, nowait)
        if status.state is State.WAITING:
            ids = list(self.queues[turnstile.address].claims)
            self.next[ids[ids.index(claim.id) - 1]] = claim
        return status

    def _leave(self, turnstile: Turnstile, claim_id: str, tombstone: bool) -> bool:
        queue = self.queues.get(turnstile.address)
        held = queue is not None and claim_id in queue.claims and queue.claims[claim_id].admitted
        left = super()._leave(turnstile, claim_id, tombstone)
        if held and claim_id in self.next:
            claim = self.next.pop(claim_id)
            self._signal(claim.inbox, Signal(ADMITTED, claim.id))
        return left


# -- in protocols


def counts_from_the_signal(patch: pytest.MonkeyPatch) -> None:
    hold = session.Session.mark_held

    def held(self: session.Session, claim_state: ClaimState, hold_until: float) -> None:
        claim_state.validity.deadline = self.runtime.now() + trusted_s(claim_state.claim.ttl_s)
        hold(self, claim_state, hold_until)

    patch.setattr(session.Session, "mark_held", held)


def never_looks_again(patch: pytest.MonkeyPatch) -> None:
    """Who waits for a signal waits for nothing else, though signals were missed while its connection was broken."""
    patch.setattr(session.Session, "resync", lambda self: None)
    patch.setattr(ClaimRegistry, "_signal_admitted", lambda self, claim_state: None)


def any_signal_admits(patch: pytest.MonkeyPatch) -> None:
    """A signal to the place of a try whose answer was lost admits to the place of the next."""
    rewrite(patch, queueing, "wait_in_queue", "is_first_enter and not claim_state.footprint.outcome_unknown", "True")
    patch.setattr(contended, "wait_in_queue", queueing.wait_in_queue)


def never_renews(patch: pytest.MonkeyPatch) -> None:
    """Safe, and useless: each lease that is held for longer than its length is lost, in time."""

    async def put_off(self: renewer.Renewer, due: list[ClaimState], until: float) -> bool:
        for claim_state in due:
            claim_state.agenda.renew_at = claim_state.agenda.check_at = NEVER_S
        return True

    patch.setattr(renewer.Renewer, "_renew_all", put_off)


def goes_while_it_is_used(patch: pytest.MonkeyPatch) -> None:
    """A partition is handed over as its user is told, and not once that one has let go of it."""
    revoke = Revocations.revoke

    def gone(self: Revocations[Any], partitions: Sequence[int]) -> None:
        revoke(self, partitions)
        for partition in partitions:
            self._held[partition].release_by = self._session.runtime.now()

    patch.setattr(Revocations, "revoke", gone)


def revokes_between_requests(patch: pytest.MonkeyPatch) -> None:
    """Only the member's loop tells the application of a lost partition, when it has finished its retries."""

    async def run(self: PartitionCallbacks[Any]) -> None:
        return

    patch.setattr(PartitionCallbacks, "run", run)


def expires_between_requests(patch: pytest.MonkeyPatch) -> None:
    """The renewer's loop waits for each of its requests, and ends no lease meanwhile."""

    async def run_here(self: renewer.Renewer, protocol: Any, name: str) -> None:
        await protocol

    patch.setattr(renewer.Renewer, "_run_in_background", run_here)


def nobody_is_missed(patch: pytest.MonkeyPatch) -> None:
    """An assignment is made anew for who comes, and not for who went."""

    def fits(self: Assignment, present: Sequence[Worker]) -> bool:
        return {worker for worker in self.workers if worker.id} >= set(present)

    patch.setattr(Assignment, "fits", fits)


def waits_for_signals_only(patch: pytest.MonkeyPatch) -> None:
    """The dead give none."""
    patch.setattr(watch, "check_in_s", lambda runtime, end_s: NEVER_S)


def first_found(protocol: str, checker: str, engine: type[MemoryEngine] = MemoryEngine, begin: int = 1) -> Plan:
    """Return the first plan, from seed ``begin`` on, that this checker finds wrong."""
    plans = (plan_of(protocol, seed) for seed in range(begin, begin + SEEDS))
    failing = next((plan for plan in plans if checker in found(plan, engine)), None)
    assert failing is not None
    return failing


def found(plan: Plan, engine: type[MemoryEngine] = MemoryEngine) -> set[str]:
    return {verdict.name for verdict in run_on(plan, engine).verdicts if not verdict.ok}


def run_on(plan: Plan, engine: type[MemoryEngine]) -> Outcome:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Memory, "Engine", engine)
        return run(plan)


BEGIN = {NoTombstones: 771, NoVersion: 214}
"""The first seeds that find the bugs which few seeds find."""


@pytest.mark.parametrize(
    ("protocol", "engine", "checker"),
    [
        ("lock", NoOwnerCheck, "admission"),
        ("semaphore", NoOwnerCheck, "admission"),
        ("semaphore", OffByOne, "admission"),
        ("semaphore", PassesSmallerSizes, "fairness"),
        ("lock", TokensRestart, "tokens"),
        ("lock", NoTombstones, "zombies"),
        ("lock", Unfair, "fairness"),
        ("lock", TellsTheEvicted, "evicted"),
        ("cells", NoFenceOnOpen, "linearizable"),
        ("cells", NoVersion, "linearizable"),
    ],
    ids=lambda one: getattr(one, "__name__", str(one)),
)
def test_a_bug_planted_in_an_engine_is_found(protocol: str, engine: type[MemoryEngine], checker: str) -> None:
    plan = first_found(protocol, checker, engine, BEGIN.get(engine, 1))
    assert not found(plan), "without the bug, the same seed is fine"


@pytest.mark.parametrize(
    ("protocol", "plant", "checker", "begin"),
    [
        ("lock", counts_from_the_signal, "admission", 1),
        ("lock", never_looks_again, "progress", 1),
        ("lock", never_renews, "fault_free", 1),
        ("lock", any_signal_admits, "admission", 3340),
        ("group", waits_for_signals_only, "watched", 1),
        ("partitions", goes_while_it_is_used, "owners", 1),
        ("partitions", revokes_between_requests, "told", 1),
        ("lock", expires_between_requests, "told", 1),
        ("partitions", nobody_is_missed, "settled", 1),
    ],
    ids=lambda one: getattr(one, "__name__", str(one)),
)
def test_a_bug_planted_in_a_protocol_is_found(
    protocol: str,
    plant: Callable[[pytest.MonkeyPatch], None],
    checker: str,
    begin: int,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with monkeypatch.context() as patch:
        plant(patch)
        plan = first_found(protocol, checker, begin=begin)
    assert not found(plan), "without the bug, the same seed is fine"


def test_a_failing_seed_is_told_shortly() -> None:
    plan = first_found("lock", "admission", NoOwnerCheck)
    small = shrink(plan, lambda one: "admission" in found(one, NoOwnerCheck))
    assert "admission" in found(small, NoOwnerCheck)
    assert (small.hosts, small.rounds, len(small.faults)) <= (plan.hosts, plan.rounds, len(plan.faults))
    told = story(run_on(small, NoOwnerCheck))
    assert told.startswith("VIOLATION")
    assert len(told.splitlines()) < 70
