"""Reads and writes of a cell on a quorum are linearizable in every order of messages, and each rule is needed for that.

The histories come from `quorum_cells_model`, by seeds.
"""

from collections.abc import Callable, Collection, Sequence

import pytest

from holdfast._transport.redis.script import Script
from holdfast.engines.quorum import cell_copies, cell_openings, cell_scripts
from holdfast.engines.quorum.cell_copies import QuorumCell, Stamp
from holdfast.engines.quorum.rounds import Operation
from holdfast.lab.checkers import linearizable
from tests.support.planting import occurrences, replaced
from tests.support.quorum_cells_model import Model
from tests.support.seeds import EXAMPLES, scaled


def violated(seeds: Sequence[int], size: int, holders: int = 3, readers: int = 2) -> int | None:
    """The first seed whose history no order explains."""
    for seed in seeds:
        verdict = linearizable.check(Model(seed, size, holders, readers).run())
        assert not verdict.undecided
        if not verdict.ok:
            return seed
    return None


@pytest.mark.parametrize("size", [3, 5])
def test_all_reads_openings_and_puts_are_linearizable(size: int) -> None:
    assert violated(range(scaled(300) // size), size) is None


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("size", [3, 4, 5])
@pytest.mark.parametrize("first", range(0, 100 * EXAMPLES, 2000))
def test_cells_are_linearizable_in_many_more_histories(size: int, first: int) -> None:
    assert violated(range(first, first + 2000), size) is None


def edit_script(patch: pytest.MonkeyPatch, name: str, old: str, new: str) -> None:
    source = getattr(cell_scripts, name).source.decode()
    assert occurrences(source, old)
    patch.setattr(cell_scripts, name, Script(replaced(source, old, new)))


def no_write_back(patch: pytest.MonkeyPatch) -> None:
    def shown(cell: QuorumCell, has: Collection[int], stamp: Stamp) -> Operation[bool]:
        return True
        yield

    patch.setattr(cell_copies, "write_back", shown)


def written_back_against_a_later_fence(patch: pytest.MonkeyPatch) -> None:
    edit_script(patch, "WRITE_BACK", " or (copy.fence and is_later_opening(copy.fence, stamp))", "")


def refused_by_a_raised_fence(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(cell_openings, "_taken_over", lambda fence, copies: copies)


@pytest.mark.parametrize(
    ("plant", "begin"),
    [
        (no_write_back, 2),
        (refused_by_a_raised_fence, 9),
        (written_back_against_a_later_fence, 477),
    ],
    ids=lambda one: one.__name__ if callable(one) else "",
)
def test_without_one_of_the_rules_there_is_a_violation(
    plant: Callable[[pytest.MonkeyPatch], None], begin: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        plant(patch)
        seed = violated(range(begin, begin + 2000), 3)
    assert seed is not None
    assert violated([seed], 3) is None
