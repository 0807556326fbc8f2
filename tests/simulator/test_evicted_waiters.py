"""When an evicted waiter on a quorum may acquire under its old claim id."""

from dataclasses import replace

import pytest

from simulator.checks import evicted
from simulator.simulation import run
from tests.support.saved_plans import saved_plan

# Of three nodes, s1 is down while h1 is evicted from the queue. Then s0 is wiped, so only s2 keeps the tombstone.
PLAN = saved_plan("election@quorum", 8300009)


def test_an_evicted_waiter_may_acquire_once_a_majority_has_no_tombstone() -> None:
    outcome = run(PLAN)
    assert outcome.violations == []
    without_loss = [event for event in outcome.events if event["what"] != "tombstones_lost"]
    assert evicted.check(without_loss).counts["told"] == 1


def test_a_wipe_excuses_nothing_while_a_majority_keeps_the_tombstone() -> None:
    outcome = run(replace(PLAN, faults=tuple(fault for fault in PLAN.faults if fault.kind != "bounce")))
    assert outcome.violations == []
    assert any(event.get("waited") for event in outcome.events)
    assert any(event.get("kind") == "wipe" for event in outcome.events)
    assert not any(event["what"] == "tombstones_lost" for event in outcome.events)


@pytest.mark.parametrize(
    ("lost_at", "lost_claim", "is_excused"),
    [
        pytest.param(2.0, "a", True, id="between the eviction and the acquisition"),
        pytest.param(0.5, "a", False, id="before the eviction"),
        pytest.param(3.5, "a", False, id="after the acquisition"),
        pytest.param(2.0, "b", False, id="of another claim"),
    ],
)
def test_only_the_loss_of_its_own_tombstone_excuses_a_waiter(lost_at: float, lost_claim: str, is_excused: bool) -> None:
    events = [
        {"at": 1.0, "what": "fault", "kind": "evict", "of": "lock:x", "until": 1.1, "claims": [], "waited": ["a"]},
        {"at": lost_at, "what": "tombstones_lost", "claims": [lost_claim]},
        {"at": 3.0, "what": "own", "who": "h0", "key": "lock:x", "id": "h0/1", "claim": "a"},
    ]
    assert (not evicted.check(events).violations) == is_excused
