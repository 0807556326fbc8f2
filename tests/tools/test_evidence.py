"""The page of evidence shows what its data files contain, and computes correct bounds."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tools import evidence_page
from tools.evidence import add, simulated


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
