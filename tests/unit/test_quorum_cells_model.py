"""Reads and writes of a cell on a quorum are linearizable in every order of messages, and each rule is needed for that.

The histories come from `quorum_cells_model`, by seeds.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import pytest
from quorum_cells_model import Model

from holdfast.engines.quorum import cell_reads, cells
from holdfast.engines.quorum.rounds import Operation
from holdfast.lab.checkers import linearizable
from holdfast.model import CellReply, Fence
from simulator.backends.node_cells import CELL_SCRIPTS, Cell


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
    assert violated(range(400), size) is None


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("size", [3, 4, 5])
def test_they_are_in_many_more_histories(size: int) -> None:
    assert violated(range(20_000), size) is None


def no_write_back(patch: pytest.MonkeyPatch) -> None:
    def shown(size: int, keys: bytes, has: Sequence[int], stamp: cells.Stamp) -> Operation[bool]:
        return True
        yield

    patch.setattr(cell_reads, "_write_back", shown)


def written_back_against_a_later_fence(patch: pytest.MonkeyPatch) -> None:
    def write_back(cell: Cell, args: Sequence[bytes], whole: bool, now: float) -> int:
        token = cell.meta.get("token", b"0")
        if float(token) <= float(args[4]):
            return Cell.write_back(cell, args, whole, now)
        fence = [cell.meta[name] for name in ("turnstile", "token", "claim", "opening")]
        older = tuple(map(float, cell.stamp)) < tuple(map(float, args[4:7]))
        return cell._copy([*fence, *args[4:]], args[4], args[5], 6) if older else 1

    patch.setitem(CELL_SCRIPTS, cells.scripts.WRITE_BACK, write_back)


def begins_with_something_else(patch: pytest.MonkeyPatch) -> None:
    def forgetful(size: int, keys: bytes, fence: Fence, choice: cells.ChosenCopy) -> Operation[CellReply]:
        return open_cell(size, keys, fence, cells.ChosenCopy())

    open_cell = cells.open_cell
    patch.setattr(cells, "open_cell", forgetful)


def two_puts_as_one_version_are_one(patch: pytest.MonkeyPatch) -> None:
    def stamp(parts: Sequence[bytes]) -> cells.Stamp:
        return (*of(parts)[:3], b"")

    def content(size: int, keys: bytes, has: Sequence[int], stamp: cells.Stamp) -> Operation[cells.CellContent | None]:
        return whole(size, keys, has, (*stamp[:3], b""))

    def commit(cell: Cell, args: Sequence[bytes], whole: bool, now: float) -> int:
        return Cell.commit(cell, [*args[:7], cell.meta.get("op", b""), *args[8:]], whole, now)

    of, whole = cells.stamp_of, cells.content_of
    patch.setattr(cells, "stamp_of", stamp)
    patch.setattr(cells, "content_of", content)
    patch.setitem(CELL_SCRIPTS, cells.scripts.COMMIT, commit)


@pytest.mark.parametrize(
    ("plant", "seed", "size", "holders", "readers"),
    [
        (no_write_back, 7, 3, 3, 2),
        (written_back_against_a_later_fence, 59, 3, 3, 2),
        (begins_with_something_else, 1198, 3, 3, 2),
        (two_puts_as_one_version_are_one, 14290, 5, 4, 1),
    ],
    ids=lambda one: one.__name__ if callable(one) else "",
)
def test_without_one_of_the_rules_there_is_a_violation(
    plant: Callable[[Any], None], seed: int, size: int, holders: int, readers: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert violated([seed], size, holders, readers) is None
    plant(monkeypatch)
    assert violated([seed], size, holders, readers) == seed
