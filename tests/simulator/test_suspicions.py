"""How soon a dead member must be suspected, if its renewals seem irregular."""

import pytest

from holdfast.core.groups.roster import Roster
from simulator.simulation import run
from simulator.workloads import health
from tests.support.planting import rewrite
from tests.support.saved_plans import saved_plan

# Polls show two renewals of h0 3 s apart, so its observers tolerate a silence of 5.7 s, in a lease of 6 s.
WITHOUT_CLOCK = saved_plan("health@documents", 153328)

# h0's join takes 0.7 s. Its observers miss the first renewal, and take two intervals for one.
SLOW_JOIN = saved_plan("health@documents", 153172)

STILL_ALIVE = "suspicions: h1 still takes h0.1.1 for alive"


@pytest.mark.parametrize("plan", [WITHOUT_CLOCK, SLOW_JOIN], ids=["without a clock", "slow join"])
def test_an_irregular_member_may_count_as_alive_until_its_lease_ends(plan, monkeypatch):
    assert run(plan).violations == []

    monkeypatch.setattr(health, "_irregular_members", lambda *_: set())
    assert run(plan).violations == [STILL_ALIVE]


def test_an_irregular_member_must_not_stay_alive_after_that(monkeypatch):
    alive = "tuple(known.member for known in listed if not known.suspect)"
    rewrite(monkeypatch, Roster, "update", alive, f"tuple(dict.fromkeys(self.view.alive + {alive}))")
    assert STILL_ALIVE in run(WITHOUT_CLOCK).violations
