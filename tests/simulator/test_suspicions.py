"""How soon a dead member must be suspected, if its renewals seem irregular."""

import pytest

from holdfast.core.groups.roster import Roster
from simulator.simulation import run
from simulator.workloads import health
from tests.support.planting import rewrite
from tests.support.saved_plans import saved_plan

# Polls show two renewals of h0 3 s apart, so an observer tolerates a silence of about 4.5 s, in a lease of 6 s.
WITHOUT_CLOCK = saved_plan("health@documents", 1564)
ROUGH_CLOCK = saved_plan("health@documents", 4480)

STILL_ALIVE = "suspicions: {} still takes h0.1.1 for alive"


@pytest.mark.parametrize(
    ("plan", "observers"),
    [(WITHOUT_CLOCK, ["h3", "h1"]), (ROUGH_CLOCK, ["h1"])],
    ids=["without a clock", "rough clock"],
)
def test_an_irregular_member_may_count_as_alive_until_its_lease_ends(plan, observers, monkeypatch):
    assert run(plan).violations == []

    monkeypatch.setattr(health, "_irregular_members", lambda *_: set())
    assert run(plan).violations == [STILL_ALIVE.format(observer) for observer in observers]


def test_an_irregular_member_must_not_stay_alive_after_that(monkeypatch):
    alive = "tuple(known.member for known in listed if not known.suspect)"
    rewrite(monkeypatch, Roster, "update", alive, f"tuple(dict.fromkeys(self.view.alive + {alive}))")
    assert STILL_ALIVE.format("h1") in run(saved_plan("health@documents", 153328)).violations


@pytest.mark.parametrize("seed", [153328, 153172, 9600012], ids=["without a clock", "slow join", "rough clock"])
def test_a_first_renewal_that_adds_little_time_does_not_delay_a_suspicion(seed, monkeypatch):
    monkeypatch.setattr(health, "_irregular_members", lambda *_: set())
    assert run(saved_plan("health@documents", seed)).violations == []
