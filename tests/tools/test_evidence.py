"""The page of evidence shows what its data files contain, and computes correct bounds."""

import json
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support import ROOT
from tools.evidence import conductor, long_run, page, results
from tools.evidence.conductor import Part, conduct
from tools.evidence.long_run import FOLDERS, counted, due, parts, simulated

type RunPart = Callable[..., bool]


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> RunPart:
    """Runs a part of the long run on a commit, with the results in a temporary folder. Returns whether it passed."""
    monkeypatch.setattr(results, "FOLDER", tmp_path / "evidence")
    monkeypatch.setattr(results, "LONG_RUN", tmp_path / "build")

    def run(part: Part, tested: str = "abc") -> bool:
        monkeypatch.setattr(conductor, "commit", lambda: tested)
        assert list(conduct([part], tested, long_run.record, tmp_path / "out")) == [part]
        return not due([part])

    return run


def test_the_page_has_the_tables_of_the_data() -> None:
    text = page.PAGE.read_text()
    assert text == page.written(text), "python -m tools.evidence page writes them anew"
    assert all(table() in text for table in page.TABLES.values())


def test_the_tables_of_the_long_run_show_its_saved_results(monkeypatch: pytest.MonkeyPatch) -> None:
    saved = {"soak": [{"engine": "redis", "name": "names", "operations": 3000, "problems": ["threads grew"]}]}
    monkeypatch.setattr(page, "load", lambda name: saved.get(name, []))
    assert "| redis | 3,000, failed |" in page.long_run()


@pytest.mark.parametrize(("seen", "mean"), [(0, 2.996), (1, 4.744), (5, 10.513), (50, 63.287)])
def test_a_bound_is_that_of_poisson(seen: int, mean: float) -> None:
    assert page.most(seen) == pytest.approx(mean, abs=0.001)


def test_none_in_n_is_under_three_in_n() -> None:
    assert page.bound(0, 1000) == "0 in 1,000: under 0.3 %"


def test_a_traceback_is_saved_without_its_paths(tmp_path: Path) -> None:
    text = 'run: Traceback (most recent call last):\n  File "/some/where.py", line 1\n    f()\nKeyError: 1\n'
    (tmp_path / "simulator.jsonl").write_text(json.dumps({"failures": [[7, text]]}) + "\n")
    assert simulated(tmp_path)[0]["failures"] == [[7, "run: KeyError: 1\n"]]


def test_an_error_of_a_fixture_counts_as_a_failure(tmp_path: Path) -> None:
    cases = ["", "<system-out/>", "<failure/>", "<error/>", "<skipped/>", "<skipped/><error/>"]
    inside = "".join(f"<testcase>{case}</testcase>" for case in cases)
    (tmp_path / "tests.xml").write_text(f'<testsuites><testsuite time="90">{inside}</testsuite></testsuites>')
    assert counted(tmp_path) == [{"seconds": 90, "passed": 2, "failed": 3, "skipped": 1}]


def part(title: str, code: int, read=lambda _: [{"count": 1}]) -> Part:
    return Part("tests", title, [sys.executable, "-c", f"raise SystemExit({code})"], read)


def test_a_run_goes_on_with_the_parts_that_have_not_passed(run: RunPart) -> None:
    every = [part("good", 0), part("bad", 1), part("later", 0)]
    assert [run(one) for one in every[:2]] == [True, False]
    assert due(every) == every[1:]


def test_a_part_that_is_repeated_replaces_only_its_own_results(run: RunPart) -> None:
    for one, commit in ((part("a", 1), "old"), (part("b", 0), "old"), (part("a", 0, lambda _: [{"count": 2}]), "new")):
        run(one, commit)
    assert results.load("tests") == [
        {"part": "tests/b", "count": 1, "commit": "old"},
        {"part": "tests/a", "count": 2, "commit": "new"},
    ]
    ran = [(one["part"], one["commit"], one["passed"]) for one in results.load("parts")]
    assert ran == [("tests/b", "old", True), ("tests/a", "new", True)]


def test_only_results_that_a_page_shows_are_saved_in_the_repository(run: RunPart, tmp_path: Path) -> None:
    every = [part("a", 0), part("", 0)._replace(kind="mutants")]
    assert all(run(one) for one in every)
    assert [file.name for file in (tmp_path / "evidence").iterdir()] == ["mutants.jsonl"]
    assert due(every) == []


def test_a_part_without_results_has_failed_and_keeps_no_earlier_ones(run: RunPart) -> None:
    assert run(part("a", 0))
    assert not run(part("a", 0, counted))
    assert results.load("tests") == []


def test_what_a_failed_part_wrote_outlasts_the_next_part(run: RunPart, tmp_path: Path) -> None:
    out = tmp_path / "out"
    writes = f"open({str(out / 'history')!r}, 'w').write('two holders'); raise SystemExit(1)"
    assert not run(Part("storms", "redis", [sys.executable, "-c", writes]))
    assert run(part("good", 0))
    assert [path.read_text() for path in tmp_path.glob("failed/*/*")] == ["two holders"]


def test_a_name_chooses_whole_parts() -> None:
    names = ["simulator/redis/lock", "rivals"]
    assert [one.name for one in due(list(parts()), names)] == names
    assert {one.name.split("/")[1] for one in due(list(parts()), ["simulator/redis"])} == {"redis"}
    assert len({one.name for one in parts()}) == len(list(parts()))
    assert len(due(list(parts()), ["tests/newest-libraries"])) == len(FOLDERS) + 1
    assert all((ROOT / "tests" / folder).is_dir() for folder in FOLDERS)


def test_a_measurement_passes_with_any_figures_but_not_without_them(run: RunPart) -> None:
    assert run(part("a", 1)._replace(only_measures=True))
    assert not run(part("a", 1, counted)._replace(only_measures=True))
