"""The simulator finds a request that a hung server executes after its client has stopped withdrawing it."""

from collections.abc import Callable

import pytest

from holdfast.core import claim_state
from simulator.protocols import plan_of
from simulator.simulation import run


def gives_a_leave_up_after_one_ttl(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(claim_state, "TOMBSTONE_S", 0.0)


def failed_checks(seed: int) -> set[str]:
    return {verdict.name for verdict in run(plan_of("hangs", seed)).verdicts if verdict.violations}


@pytest.mark.parametrize("plant", [gives_a_leave_up_after_one_ttl])
def test_a_planted_bug_is_found(plant: Callable[[pytest.MonkeyPatch], None], monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        plant(patch)
        seed = next((seed for seed in range(1, 20) if "free after a hang" in failed_checks(seed)), None)
    assert seed is not None
    assert failed_checks(seed) == set()
