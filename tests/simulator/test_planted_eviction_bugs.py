"""The workload `evictions` finds bugs although a pause or a failover comes with them."""

import pytest

from holdfast.core import eviction
from holdfast.core.renewal.recent_releases import RecentReleases
from simulator.simulation import run
from tests.support.planting import rewrite
from tests.support.saved_plans import saved_plan

# The evictor h0 is paused for 3 s during its second look, which is longer than its timeout.
PAUSED = saved_plan("evictions@redis", 1330)


def no_holder_is_asked(patch: pytest.MonkeyPatch) -> None:
    rewrite(patch, eviction, "ask_to_leave", "claims if timeout_s else ()", "()")


def the_evictor_sees_nobody_leave(patch: pytest.MonkeyPatch) -> None:
    rewrite(patch, eviction, "_wait_until_gone", "staying &=", "_ =")


def no_release_is_repeated(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(RecentReleases, "_doubt_all", lambda self: None)


def is_forced(violations: list[str]) -> bool:
    return any("was removed by force" in violation for violation in violations)


def test_no_pause_of_the_evictor_excuses_a_holder_that_stays(monkeypatch: pytest.MonkeyPatch) -> None:
    plan = PAUSED.but(rounds=1, idle_until=0.0, work_s=30.0, faults=PAUSED.faults[:1])
    assert run(plan).violations == []

    no_holder_is_asked(monkeypatch)
    assert is_forced(run(plan).violations)


def test_a_short_pause_does_not_excuse_an_evictor_that_misses_the_leave(monkeypatch: pytest.MonkeyPatch) -> None:
    plan = PAUSED.but(rounds=1, idle_until=0.0, faults=(PAUSED.faults[0]._replace(for_s=0.05),))
    assert run(plan).violations == []

    the_evictor_sees_nobody_leave(monkeypatch)
    assert is_forced(run(plan).violations)


@pytest.mark.parametrize(("protocol", "seed"), [("evictions@redis", 5833975), ("evictions", 1265)])
def test_a_release_that_is_not_repeated_after_a_failover_is_found(
    protocol: str, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    plan = saved_plan(protocol, seed)
    assert run(plan).violations == []

    no_release_is_repeated(monkeypatch)
    (found,) = run(plan).violations
    assert "has ended, but the engine keeps it" in found
