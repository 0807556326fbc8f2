"""A bench keeps what it has measured, and writes its page only from the results of whole sections."""

import functools
from collections.abc import Callable
from pathlib import Path

import pytest

from bench.common import pages, parts


class Trial:
    """A bench of three parts and an extra one. Each returns how many parts have been measured so far."""

    def __init__(self, root: Path, section_of: Callable[[str], str] = lambda part: "all") -> None:
        self.root = root
        self.section_of = section_of
        self.broken: set[str] = set()
        self.measured: list[str] = []
        self.published: list[tuple[dict[str, int], str]] = []

    def part(self, name: str, _: object) -> int:
        if name in self.broken:
            raise OSError("the server did not start")
        self.measured.append(name)
        return len(self.measured)

    def run(self, *words: str) -> int:
        bench = parts.Bench(
            "trial",
            "make trial",
            {name: functools.partial(self.part, name) for name in ("redis", "sale-redis", "sale-etcd", "storm")},
            str,
            lambda results, origin: self.published.append((dict(results), origin.command)),
            extras=["storm"],
            section_of=self.section_of,
        )
        return parts.run(bench, parts.parser(bench).parse_args(words), self.root)


def test_a_part_that_failed_is_measured_again_alone(tmp_path: Path) -> None:
    trial = Trial(tmp_path)
    trial.broken = {"sale-redis"}
    assert (trial.run(), trial.published) == (1, [])
    trial.broken = set()
    assert trial.run("--resume") == trial.run("--resume") == 0
    assert trial.measured == ["redis", "sale-etcd", "sale-redis"]
    assert trial.published == [({"redis": 1, "sale-etcd": 2, "sale-redis": 3}, "make trial")] * 2


def test_older_results_do_not_stand_in_for_a_part_that_fails(tmp_path: Path) -> None:
    trial = Trial(tmp_path)
    trial.run()
    trial.broken = {"redis"}
    assert (trial.run(), len(trial.published)) == (1, 1)


def test_named_parts_are_published_only_on_request(tmp_path: Path) -> None:
    trial = Trial(tmp_path)
    assert (trial.run("--part", "sale"), trial.published) == (0, [])
    assert trial.run("--part", "redis", "--publish") == 0
    assert trial.published == [({"sale-redis": 1, "sale-etcd": 2, "redis": 3}, "make trial")]
    with pytest.raises(SystemExit, match="no part 'mysql'"):
        trial.run("--part", "mysql")


def test_a_part_is_published_with_its_whole_section_and_no_other(tmp_path: Path) -> None:
    trial = Trial(tmp_path, section_of=lambda part: part.partition("-")[0])
    assert (trial.run("--part", "sale-etcd", "--publish"), trial.published) == (1, [])
    assert trial.run("--part", "sale-redis", "--publish") == 0
    assert trial.published == [({"sale-redis": 2, "sale-etcd": 1}, "make trial")]


def test_a_quick_run_leaves_the_full_results_alone_and_is_named_on_the_page(tmp_path: Path) -> None:
    trial = Trial(tmp_path)
    for words in ([], ["--quick"], ["--quick", "--resume", "--publish"], ["--resume"]):
        assert trial.run(*words) == 0
    full, quick, again = trial.published
    assert again == full
    assert quick == ({"redis": 4, "sale-redis": 5, "sale-etcd": 6}, "make trial --quick")


def test_a_page_gets_all_its_tables_anew_or_stays_as_it_is(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pages, "FOLDER", tmp_path)
    form = "# Title\n<!-- table: a -->\n\n{}\n\n<!-- end -->\ntext\n<!-- table: b -->\n\n{}\n\n<!-- end -->\n"
    (tmp_path / "page.md").write_text(form.format("old", "old"))
    pages.write("page", {"a": "1\n", "b": "2\n"})
    with pytest.raises(ValueError, match="has places for"):
        pages.write("page", {"a": "3\n"})
    assert (tmp_path / "page.md").read_text() == form.format(1, 2)
