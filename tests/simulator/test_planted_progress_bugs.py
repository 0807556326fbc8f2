"""The simulator finds planted bugs that keep a store's maintenance from ending. Without them, the same seeds pass."""

from collections.abc import Callable

import pytest

from holdfast.store.client import clearing
from holdfast.store.data.requests import Operation
from holdfast.store.maintenance import purging, repair
from holdfast.store.maintenance.bookmark import Bookmark
from simulator.protocols import plan_of
from simulator.simulation import run
from simulator.workloads.store_progress import CHORES, CLEAR, MOVE, PURGE, REPAIR, TWO_PURGES


def each_program_starts_at_the_beginning(patch: pytest.MonkeyPatch) -> None:
    async def load(self: Bookmark) -> bool:
        return False

    patch.setattr(Bookmark, "load", load)


def a_copy_races_for_a_busy_key(patch: pytest.MonkeyPatch) -> None:
    def settle_each(job: repair.CopyJob, first: repair.Heads) -> Operation[None]:
        for key in first:
            yield from repair.settle(job, key)

    patch.setattr(repair, "_copy_contested", settle_each)


def a_tombstone_is_not_dated_ahead(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(clearing, "MOST_LEAD_S", 0.0)


def a_purge_gives_up_beside_another(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(purging, "TRIES", 1)


def wrong(seed: int) -> set[str]:
    return {verdict.name for verdict in run(plan_of("store-progress", seed)).verdicts if verdict.violations}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("plant", "chore"),
    [
        *((each_program_starts_at_the_beginning, chore) for chore in (REPAIR, PURGE, MOVE)),
        (a_copy_races_for_a_busy_key, REPAIR),
        (a_tombstone_is_not_dated_ahead, CLEAR),
        (a_purge_gives_up_beside_another, TWO_PURGES),
    ],
    ids=lambda value: getattr(value, "__name__", None),
)
def test_what_keeps_maintenance_from_ending_is_found(
    plant: Callable[[pytest.MonkeyPatch], None], chore: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The race for a busy key shows in only a third of the seeds.
    seeds = range(len(CHORES) + CHORES.index(chore), 21 * len(CHORES), len(CHORES))
    with monkeypatch.context() as patch:
        plant(patch)
        seed = next((seed for seed in seeds if "maintenance" in wrong(seed)), None)
    assert seed is not None
    assert not wrong(seed), "without it, the same seed is fine"
