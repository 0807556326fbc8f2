"""The simulator finds a store that overlooks a snapshot, or is ready too early. Without the bug, the seed passes."""

from collections.abc import Callable

import pytest

from holdfast.store.maintenance import diagnosis
from holdfast.store.maintenance.readiness import Readiness
from simulator.protocols import plan_of
from simulator.simulation import run


def snapshots_are_overlooked(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(diagnosis, "put_back", lambda replies, markers: [])


def a_wait_compares_nothing(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Readiness, "_uncompared", lambda self: [])


def is_wrong(seed: int) -> bool:
    return any(verdict.violations for verdict in run(plan_of("store-restores", seed)).verdicts)


@pytest.mark.parametrize("plant", [snapshots_are_overlooked, a_wait_compares_nothing])
def test_a_planted_bug_is_found(plant: Callable[[pytest.MonkeyPatch], None], monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        plant(patch)
        seed = next(filter(is_wrong, range(1, 500)), None)
    assert seed is not None
    assert not is_wrong(seed)
