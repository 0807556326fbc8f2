"""The simulator finds bugs in the quorum's client and in its scripts.

Races between writers of a cell are rare here. tests/engines/quorum/test_cells_model.py plants the bugs that need them.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import partial

import pytest

from holdfast._transport.redis.script import Script
from holdfast.core import claim_state
from holdfast.core.claim_state import ClaimState
from holdfast.engines.quorum import cell_reads, cells, protocol, scripts
from holdfast.engines.quorum.cell_copies import CellCopy, Copies
from holdfast.engines.quorum.lock_layout import WaitField
from holdfast.engines.quorum.rounds import Operation
from holdfast.model import CellSnapshot, ClaimStatus
from simulator.faults import Fault
from simulator.plan import Plan
from simulator.protocols import plan_of
from simulator.simulation import run
from tests.support.planting import occurrences, replaced
from tests.support.saved_plans import saved_plan

SEEDS = 3000


def any_answer_has_the_token(patch: pytest.MonkeyPatch) -> None:
    """An answer from before the admission, heard late with those for other claims, replaces the holder's token."""
    replied = ClaimState.replied

    def taken_in(self: ClaimState, sent: float, status: ClaimStatus, *rest: float, is_own: bool) -> object:
        effects = replied(self, sent, status, *rest, is_own=is_own)
        self.token = status.token
        return effects

    patch.setattr(ClaimState, "replied", taken_in)
    patch.setattr(claim_state, "confirms", lambda status, token: True)


def token_is_told_to_no_node(patch: pytest.MonkeyPatch) -> None:
    """A client with a majority takes the highest number that it heard as its token, and does not store it."""

    def kept_to_itself(size: int, requests: protocol.ClaimRequests, highest: int) -> Operation[int | None]:
        return highest
        yield

    patch.setattr(protocol, "write_back", kept_to_itself)


def minority_is_enough(patch: pytest.MonkeyPatch) -> None:
    """A put counts once any node has it."""
    patch.setattr(cells, "majority", lambda size: 1)


def read_shows_a_raised_fence(patch: pytest.MonkeyPatch) -> None:
    """A read between the two steps of an opening has the new token, and the old version."""
    snapshot = cell_reads._snapshot

    def with_fence(copy: CellCopy, copies: Copies) -> CellSnapshot:
        found = snapshot(copy, copies)
        return replace(found, token=max(one.fence.token for one in copies.values())) if found.version else found

    patch.setattr(cell_reads, "_snapshot", with_fence)


def waiters_trust_the_clock(patch: pytest.MonkeyPatch) -> None:
    """A dead waiter stays in the queue for as long as the clock was set back."""
    check = f"if waiter[{WaitField.EXPIRES_AT}] > latest_expiry then"
    assert occurrences(scripts.LOOK.source.decode(), check)
    for name, script in list(vars(scripts).items()):
        if isinstance(script, Script):
            patch.setattr(scripts, name, Script(replaced(script.source.decode(), check, "if false then")))


def found(plan: Plan) -> set[str]:
    return {verdict.name for verdict in run(plan).verdicts if not verdict.ok}


def lossy_locks(seed: int) -> Plan:
    """Return a run in which one host waits for several locks at once, and loses many messages."""
    plan = plan_of("lock@quorum", seed)
    faults = (Fault(0.0, "lose", 0, 10 * plan.ttl_s, 0.3),)
    return plan.but(tasks=3, keys=2, idle_until=0.0, constants=(), faults=faults)


def plans_of(workload: str) -> Callable[[int], Plan]:
    return partial(plan_of, f"{workload}@quorum")


BUGS = [
    (any_answer_has_the_token, lossy_locks, "handles", 542),
    (token_is_told_to_no_node, plans_of("lock"), "tokens", 3),
    (minority_is_enough, plans_of("cells"), "linearizable", 14),
    (read_shows_a_raised_fence, plans_of("cells"), "linearizable", 7),
    (waiters_trust_the_clock, plans_of("election"), "orphans", 140),
]


@pytest.mark.parametrize(("plant", "plan_for", "checker", "begin"), BUGS, ids=[bug[0].__name__ for bug in BUGS])
def test_a_planted_bug_is_found(
    plant: Callable[[pytest.MonkeyPatch], None], plan_for: Callable[[int], Plan], checker: str, begin: int
) -> None:
    with pytest.MonkeyPatch.context() as patch:
        plant(patch)
        plan = next((plan for plan in map(plan_for, range(begin, begin + SEEDS)) if checker in found(plan)), None)
    assert plan is not None
    assert not found(plan), "without the bug, the same seed is fine"


def test_the_sender_of_a_lease_cannot_attach_it_after_its_release() -> None:
    """In this run, a sender that still knew the token would restore the released claim."""
    assert run(saved_plan("detach@quorum", 1032)).ok
