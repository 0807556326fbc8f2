"""The simulator finds a fill that ignores a deletion, and a partition that moves during a batch."""

from collections.abc import Callable

import pytest

from holdfast.core.partitions.readers import Readers
from holdfast.store.client.operations import StoreOperations
from simulator.protocols import plan_of
from simulator.simulation import run


def a_fill_ignores_deletions(patch: pytest.MonkeyPatch) -> None:
    def end_fill(self, until, key, value, ttl_s, began_at):
        return self.update(until, key, lambda found: value if found is None else None, ttl_s)

    patch.setattr(StoreOperations, "end_fill", end_fill)


def readers_keep_nothing(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Readers, "kept_among", lambda self, partitions: set())


def wrong(protocol: str, seed: int) -> set[str]:
    return {verdict.name for verdict in run(plan_of(protocol, seed)).verdicts if verdict.violations}


@pytest.mark.parametrize(
    ("plant", "protocol", "verdict"),
    [
        (a_fill_ignores_deletions, "cache-refills", "rows"),
        (a_fill_ignores_deletions, "strict-refills", "rows"),
        (readers_keep_nothing, "partition-loops", "promises"),
    ],
)
def test_the_bug_is_found(
    plant: Callable[[pytest.MonkeyPatch], None], protocol: str, verdict: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        plant(patch)
        seed = next((seed for seed in range(1, 60) if verdict in wrong(protocol, seed)), None)
    assert seed is not None
    assert not wrong(protocol, seed), "without it, the same seed is fine"
