"""The finder finds each known fault in random programs, and no other fault in the seeds that CI runs."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import pytest

from simulator.one_process.drawing import NOTHING_ELSE, draw
from simulator.one_process.finder import Finder
from simulator.one_process.known import FAULTS
from simulator.one_process.story import explain, verdict

SEARCHES = [
    ("inner_release_frees_outer_hold", "reentrant lease-release", 1),
    ("late_release_frees_next_holder", "threads elsewhere exit-stack max-hold", 222),
    ("late_release_frees_next_holder", "elsewhere lock-release max-hold children", 32),
    ("handler_shares_sticky_lock", "sticky handler", 17),
    ("interruption_releases_detached_lease", "detach ctrl-c", 33),
    ("child_tasks_share_reentrant_lock", "blocking-in-tasks reentrant children", 1),
    ("cancelling_all_tasks_stops_renewals", "cancel-all", 1),
    ("close_says_released", "close on-lost", 1),
    ("second_interruption_skips_release", "time-limit again", 1),
    ("exit_frees_newest_entry", "semaphore exit-stack", 1),
    ("handler_reenters_ending_lease", "reentrant handler", 260),
    ("interruption_breaks_finalizer", "time-limit children", 52),
    ("interruption_hangs_in_pool", "detach ctrl-c", 53),
]
"""Each fault, the words of its programs, and the first seed. For a rare fault, that is a seed which has shown it."""

MOST_SEEDS = 150
"""How far a search goes. Another Python, or any change of holdfast, moves the switches and interruptions of a seed."""

SEEDS_ONCE_MENDED = 6

CI_SEEDS, BATCH = 40, 10


class KnownFault(Exception):
    """A search has found the fault that it was looking for."""


def search(finder: Finder, seeds: Iterable[int], words: Sequence[str] = (), fault: str = "") -> None:
    """Raise `KnownFault` at the first run that shows ``fault``. Fail at a fault that is not known."""
    for seed in seeds:
        plan = draw(seed, needs=words)
        outcome = finder.run(plan)
        if outcome.broken is not None and not outcome.known:
            pytest.fail(explain(finder, plan, outcome, words), pytrace=False)
        if fault and outcome.known == fault:
            raise KnownFault(verdict(plan, outcome))


@pytest.mark.parametrize(
    ("fault", "words", "first"),
    [
        pytest.param(
            fault,
            words,
            first,
            id=f"{fault}-{first}",
            marks=pytest.mark.xfail(fault in FAULTS, reason="a known fault", raises=KnownFault, strict=True),
        )
        for fault, words, first in SEARCHES
    ],
)
def test_no_program_shows_the_fault(finder: Finder, fault: str, words: str, first: int) -> None:
    count = MOST_SEEDS if fault in FAULTS else SEEDS_ONCE_MENDED
    search(finder, range(first, first + count), [*words.split(), NOTHING_ELSE], fault)


def test_each_known_fault_has_a_search() -> None:
    assert FAULTS.keys() <= {fault for fault, _, _ in SEARCHES}


@pytest.mark.parametrize("first", range(1, CI_SEEDS + 1, BATCH))
def test_no_seed_shows_a_new_fault(finder: Finder, first: int) -> None:
    search(finder, range(first, first + BATCH))
