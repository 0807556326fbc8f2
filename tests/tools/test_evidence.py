"""The page of evidence shows what its data files contain, and computes correct bounds."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tools import evidence_page
from tools.evidence import add, counted, simulated


def test_the_page_has_the_tables_of_the_data() -> None:
    page = evidence_page.PAGE.read_text()
    assert page == evidence_page.written(page), "python -m tools.evidence_page writes them anew"
    assert all(table() in page for table in evidence_page.TABLES.values())


@pytest.mark.parametrize(("seen", "mean"), [(0, 2.996), (1, 4.744), (5, 10.513), (50, 63.287)])
def test_a_bound_is_that_of_poisson(seen: int, mean: float) -> None:
    assert evidence_page.most(seen) == pytest.approx(mean, abs=0.001)


def test_none_in_n_is_under_three_in_n() -> None:
    assert evidence_page.bound(0, 1000) == "0 in 1,000: under 0.3 %"


def test_what_is_added_twice_is_kept_once(tmp_path: Path) -> None:
    made = tmp_path / "sim.jsonl"
    made.write_text(json.dumps({"when": "2026-11-25T17:00:00+00:00", "protocol": "lock", "seeds": 1}) + "\n")
    for _ in range(2):
        add("simulator", simulated(made, "abc"), tmp_path)
    assert [run["commit"] for run in evidence_page.load("simulator", tmp_path)] == ["abc"]


def test_a_traceback_is_saved_without_its_paths(tmp_path: Path) -> None:
    text = 'run: Traceback (most recent call last):\n  File "/some/where.py", line 1\n    f()\nKeyError: 1\n'
    made = tmp_path / "sim.jsonl"
    made.write_text(json.dumps({"when": "2026-11-25T17:00:00+00:00", "failures": [[7, text]]}) + "\n")
    assert simulated(made, "abc")[0]["failures"] == [[7, "run: KeyError: 1\n"]]


def test_the_results_of_another_commit_replace_the_old_ones(tmp_path: Path) -> None:
    for name, commit in (("a", "old"), ("b", "new"), ("c", "new")):
        add("tests", [{"name": name, "commit": commit}], tmp_path)
    add("tests", [], tmp_path)
    assert [run["name"] for run in evidence_page.load("tests", tmp_path)] == ["b", "c"]


def test_no_seed_counts_twice() -> None:
    spans = [("lock", 1, 200), ("lock", 1, 1000), ("lock", 1001, 1100), ("lock", 1100, 1101), ("rate", 1, 200)]
    runs = [{"protocol": name, "first": a, "last": b, "seeds": b - a + 1} for name, a, b in spans]
    assert [run["seeds"] for run in evidence_page.distinct(runs)] == [1000, 200, 100]


def test_an_error_of_a_fixture_counts_as_a_failure(tmp_path: Path) -> None:
    cases = ["", "<system-out/>", "<failure/>", "<error/>", "<skipped/>", "<skipped/><error/>"]
    path = tmp_path / "lowest.xml"
    inside = "".join(f"<testcase>{case}</testcase>" for case in cases)
    path.write_text(f'<testsuites><testsuite time="90">{inside}</testsuite></testsuites>')
    run = counted(path, "abc")
    assert [run[key] for key in ("name", "passed", "failed", "skipped")] == ["lowest", 2, 3, 1]
