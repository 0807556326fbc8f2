"""The checks of elections accept what a failover loses, and still find a wrong answer during a failover."""

import pytest

from holdfast.core import election
from simulator.backends.base import Backend
from simulator.backends.single_server import SingleServer
from simulator.faults import SERVER, Fault
from simulator.plan import Plan
from simulator.protocols import plan_of
from simulator.simulation import run
from tests.support.planting import rewrite
from tests.support.saved_plans import saved_plan

CANDIDATE_AGAIN = "promises: a leader does not become a candidate again"
EARLIER_LEADER = "looks: back"

SEEDS = range(1, 200)


def violations(plan: Plan) -> set[str]:
    return {f"{verdict.name}: {kind}" for verdict in run(plan).verdicts for kind in verdict.counts}


def with_faults(workload: str, seed: int, *faults: Fault) -> Plan:
    """Return a busy election with only these faults."""
    return plan_of(workload, seed).but(
        hosts=3, tasks=2, rounds=4, keys=1, ttl_s=1.0, least_ttl_s=1.0, work_s=0.1, think_s=0.1, idle_until=0.0,
        base_s=0.003, has_slow_messages=False, tame=False, rates=(1.0,) * 4, constants=(), faults=faults,
    )  # fmt: skip


def hide_failovers_from_checks(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(SingleServer, "primary_of", Backend.primary_of)


def test_a_leader_of_the_old_primary_may_be_a_candidate_on_the_new_one(monkeypatch: pytest.MonkeyPatch) -> None:
    plan = saved_plan("leader-records", 9130003)
    assert violations(plan) == set()
    hide_failovers_from_checks(monkeypatch)
    assert violations(plan) == {CANDIDATE_AGAIN}


def test_two_primaries_may_show_leaders_out_of_order(monkeypatch: pytest.MonkeyPatch) -> None:
    plans = (with_faults("election", seed, Fault(0.2, "failover", SERVER, 0.5)) for seed in SEEDS)
    with monkeypatch.context() as patch:
        hide_failovers_from_checks(patch)
        plan = next(plan for plan in plans if EARLIER_LEADER in violations(plan))
    assert violations(plan) == set()


# The last bits of a failover's time choose the hosts that stay on the old primary.
@pytest.mark.parametrize("at", [0.0, 0.000_001], ids=["on the deposed primary", "on its successor"])
@pytest.mark.parametrize(
    ("workload", "violation", "function", "right", "wrong"),
    [
        ("leader-records", CANDIDATE_AGAIN, "candidates", "snapshot.waiting", "snapshot.claims"),
        (
            "election",
            EARLIER_LEADER,
            "_state_of",
            "snapshot.admitted[0]",
            "snapshot.claims[-(len(snapshot.claims) % 2)]",
        ),
    ],
    ids=["the leader is listed as a candidate", "a candidate is sometimes shown as the leader"],
)
def test_a_planted_bug_is_found_in_the_middle_of_a_failover(
    workload: str, violation: str, function: str, right: str, wrong: str, at: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    whole_run = Fault(at, "failover", SERVER, 30.0)
    plans = (with_faults(workload, seed, whole_run) for seed in SEEDS)
    with monkeypatch.context() as patch:
        rewrite(patch, election, function, right, wrong)
        plan = next(plan for plan in plans if violation in violations(plan))
    assert violations(plan) == set()
