"""No random program of threads, tasks and signals breaks a promise, in the seeds that CI runs."""

from collections.abc import Iterable, Sequence

import pytest

from simulator.one_process.drawing import NOTHING_ELSE, draw
from simulator.one_process.finder import Finder
from simulator.one_process.story import explain

HARD_MIXES = [
    "reentrant lease-release",
    "threads elsewhere exit-stack max-hold",
    "elsewhere lock-release max-hold children",
    "sticky handler",
    "detach ctrl-c",
    "blocking-in-tasks reentrant children",
    "cancel-all",
    "close on-lost",
    "time-limit again",
    "semaphore exit-stack",
    "reentrant handler",
    "time-limit children",
    "hand-over semaphore stall",
    "generator wrapper semaphore max-hold",
    "overload ctrl-c time-limit handler",
    "overload cancel close",
    "batched ctrl-c time-limit handler stall close",
    "batched overload cancel close",
]
"""Words that are dangerous together, and that few programs would have by chance."""

CI_SEEDS, BATCH = 30, 10


def search(finder: Finder, seeds: Iterable[int], words: Sequence[str] = ()) -> None:
    for seed in seeds:
        plan = draw(seed, needs=words)
        if (outcome := finder.run(plan)).broken is not None:
            pytest.fail(explain(finder, plan, outcome, words), pytrace=False)


@pytest.mark.parametrize(
    "seeds", [range(1, 6), pytest.param(range(6, 101), marks=pytest.mark.slow)], ids=["few", "many"]
)
@pytest.mark.parametrize("words", HARD_MIXES)
def test_no_hard_mix_shows_a_fault(finder: Finder, words: str, seeds: range) -> None:
    search(finder, seeds, [*words.split(), NOTHING_ELSE])


@pytest.mark.parametrize("first", range(1, CI_SEEDS + 1, BATCH))
def test_no_seed_shows_a_fault(finder: Finder, first: int) -> None:
    search(finder, range(first, first + BATCH))
