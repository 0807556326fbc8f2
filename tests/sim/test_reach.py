"""The measure of the simulator's reach counts what seeds run, and nothing else."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any

import pytest

from holdfast.core import election
from holdfast.core.locks import lease
from simulator import reach, runner
from simulator.__main__ import main
from simulator.reach_python import PARTS, lines_in_functions


def missed_in(function: Callable[..., Any], marks: reach.Marks) -> bool:
    """Return whether no line of ``function`` ran."""
    source, first = inspect.getsourcelines(function)
    (file,) = [file for file in reach.files(marks) if str(file.path) == inspect.getfile(function)]
    counted = file.counted & set(range(first, first + len(source)))
    assert counted
    return counted <= file.missed


def test_only_the_bodies_of_functions_count() -> None:
    source = 'import os\nA = 1\nclass B:\n    c = 2\n    def d(self):\n        """Doc."""\n        return 3\n'
    assert lines_in_functions(source + "    def e(self): ...\n") == {7}


def test_the_modules_that_are_left_out_exist() -> None:
    for part, outside in PARTS.items():
        for name in outside:
            assert (reach.PACKAGE / part / (name if name.endswith("/") else f"{name}.py")).exists()


@pytest.mark.slow
def test_without_a_seed_nothing_has_run() -> None:
    marks: reach.Marks = set()
    with reach.measuring(marks):
        pass
    assert all(file.missed == file.counted for file in reach.files(marks))


@pytest.mark.slow
def test_the_lines_of_all_jobs_add_up() -> None:
    tallies = runner.count_all(["lock", "election"], range(1, 4), 2, lambda _: None, reach=True)
    assert not missed_in(lease.acquire, tallies["lock"].ran)
    assert missed_in(election.candidate, tallies["lock"].ran)
    assert not missed_in(election.candidate, tallies["election"].ran)


@pytest.mark.slow
def test_the_report_names_shares_and_missed_lines(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--protocol", "lock", "--seeds", "1", "--reach"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert any(line.startswith("  core/hand_over.py (") and line.endswith("): all") for line in lines)
    assert any(line.startswith("core ") and line.endswith(" %") for line in lines)
