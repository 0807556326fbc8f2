"""In a simulated run without faults, no renewed lease is lost, and a checker verifies that."""

from typing import Any

import pytest

from simulator.checks import fault_free


def judged(why: str, **told: Any) -> tuple[int, int]:
    """How many were looked at, and how many violations were found."""
    verdict = fault_free.check(
        [
            {"at": 0.0, "what": "own", "who": "h0", "key": "election:x", "id": "h0/1", "token": 1, **told},
            {"at": 0.2, "what": "lost", "who": "h0", "key": "election:x", "id": "h0/1", "why": why},
        ]
    )
    return verdict.checked, len(verdict.violations)


@pytest.mark.parametrize("why", ["told", "deadline"])
def test_a_renewed_lease_that_is_lost_is_found(why: str) -> None:
    assert judged(why) == (1, 1)


def test_a_lease_that_is_given_back_is_fine() -> None:
    assert judged("released") == (1, 0)


@pytest.mark.parametrize(
    "told", [{"renews": False}, {"ends_when_unsure": True}], ids=["not renewed", "stops when unsure"]
)
def test_a_lease_that_may_end_without_faults_is_not_judged(told: dict[str, bool]) -> None:
    assert judged("told", **told) == (0, 0)
