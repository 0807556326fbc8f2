"""Bursts of callers on a store that answers each request within the patience, although a whole enter takes longer."""

import pytest

from holdfast.continuity import Continuity
from holdfast.core.locks import contended
from holdfast.model import NEVER_S
from simulator.backends.documents import slowness_of
from simulator.protocols import plan_of
from simulator.simulation import run
from tests.support.saved_plans import saved_plan


@pytest.mark.parametrize(
    ("seed", "constants"), [(146, ()), (18, (("core.renewal.pacer.AT_ONCE", 1),))], ids=["local_queue", "pacer"]
)
def test_a_slow_store_is_not_taken_for_an_outage(seed, constants, monkeypatch: pytest.MonkeyPatch) -> None:
    plan = saved_plan("rush@documents", seed).but(hosts=1, rounds=1, rates=(1.0, 1.0), faults=(), constants=constants)
    assert slowness_of(plan).write_s
    assert run(plan).violations == []

    monkeypatch.setattr(Continuity, "note_progress", lambda self, at: None)
    assert "an overload is not taken for an outage" in "".join(run(plan).violations)


def test_one_callers_short_timeout_does_not_turn_the_lost_races_of_the_next_into_an_outage(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    plan = saved_plan("rush@documents", 600091).but(seed=600107)
    assert run(plan).violations == []

    monkeypatch.setattr(contended, "FAIR_TRY_S", -NEVER_S)
    assert "an overload is not taken for an outage" in "".join(run(plan).violations)


def test_no_seed_draws_a_rush_on_a_slow_store() -> None:
    def count_slow_stores(protocol: str) -> int:
        return sum(slowness_of(plan_of(protocol, seed)).write_s > 0 for seed in range(1, 201))

    assert count_slow_stores("rush@documents") == 0
    assert count_slow_stores("lock@documents") > 0


def test_a_rush_that_a_slow_store_cannot_carry_costs_only_refusals() -> None:
    plan = saved_plan("rush@documents", 600004)
    assert slowness_of(plan).write_s
    kinds = {violation.kind for verdict in run(plan).verdicts for violation in verdict.violations}
    assert kinds <= {"an overload is not taken for an outage"}
