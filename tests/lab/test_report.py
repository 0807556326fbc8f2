"""The report of a storm shows its history correctly, explains its terms, and needs no other files."""

import json
import re
from html.parser import HTMLParser
from pathlib import Path
from random import Random

import pytest

from holdfast.lab import history, report
from holdfast.lab.checkers import admission
from holdfast.lab.report import __main__, pictures
from holdfast.lab.report.figures import FaultSpan, HandOver, figures, moments
from tests.support.histories import TurnstileRun, story

KILLED = """
    1 a ask k 1
    1 a own k 1
    2 b ask k 2
    3 n fault kill of=a
    3 a killed
    3.5 b own k 2
    4 n healed kill of=a
    5 b lost k 2
    5.5 c ask k 3
    5.65 c own k 3
    6 c paused
    7 c resumed
    8 n fault step of=c by_s=30
    9 n calm
    9.5 c lost k 3 why=told
    10 c call put c 4
    10 c unknown 4"""


class Tags(HTMLParser):
    """All elements are closed in their order; collects tags, text, and whatever could reach for something outside."""

    VOID = ("meta", "link", "img", "br", "hr", "input")

    def __init__(self) -> None:
        super().__init__()
        self.open: list[str] = []
        self.tags: list[str] = []
        self.outside: list[str] = []
        self.said = ""

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.tags.append(tag)
        if tag not in self.VOID:
            self.open.append(tag)
        self.outside += [
            str(value) for name, value in attrs if name in ("src", "href") and not str(value).startswith("#")
        ]
        self.outside += [name for name, _ in attrs if name.startswith("on")]

    def handle_endtag(self, tag: str) -> None:
        assert self.open.pop() == tag

    def handle_data(self, data: str) -> None:
        self.said += data


def read(html: str) -> Tags:
    tags = Tags()
    tags.feed(html)
    tags.close()
    assert tags.open == []
    return tags


def test_the_figures_are_those_of_the_history() -> None:
    found = figures(story(KILLED))
    assert (found.length_s, found.storm_s) == (11, 9)
    assert [number for number, count in enumerate(found.successes) if count] == [10, 35, 56]
    assert [number for number, count in enumerate(found.troubles) if count] == [100]
    assert found.standstill() == pytest.approx((5.7, 3.3))
    assert found.faults == [FaultSpan("kill", "a", 3, 4), FaultSpan("pause", "c", 6, 7), FaultSpan("step", "c", 8, 8)]
    assert found.hand_overs == [HandOver("k", "killed", 3, 3.5), HandOver("k", "released", 5.5, 5.65)]
    assert found.waits_s == pytest.approx([0, 1.5, 0.15])


def test_the_slowest_hand_overs_are_moments_and_violations_come_before_them() -> None:
    events = story(KILLED + "\n10.1 a own k 5\n10.2 b own k 6")
    results = report.results_of(events, [admission.check(events)])
    titles = [moment.title for moment in moments(figures(events), results["verdicts"], 0.0)]
    assert titles[0] == "Violated: two at once"
    assert "Slowest hand-over when the holder was killed" in titles


def test_the_page_says_what_held_and_for_how_many(tmp_path: Path) -> None:
    events = TurnstileRun(Random(3), asks=200, kills=0.05).run()
    history.write(tmp_path / "history.jsonl", events)
    page = read(report.write(tmp_path).read_text())
    owns = sum(event["what"] == "own" for event in events)
    assert "All promises were kept." in page.said
    assert f"0 violations in {owns} acquisitions" in page.said
    assert f"held ({owns})" in page.said
    assert page.tags.count("svg") >= 4
    assert set(page.tags).isdisjoint({"script", "link", "img", "iframe", "object"})
    assert page.outside == []
    html = (tmp_path / "report.html").read_text()
    assert not re.findall(r"https?:|url\(|@import", html)
    assert "prefers-color-scheme: dark" in html


def test_the_page_says_what_did_not_hold_and_shows_it(tmp_path: Path) -> None:
    history.write(tmp_path / "history.jsonl", story("1 a ask k 1\n1 b ask k 2\n2 a own k 1\n3 b own k 2\n4 a lost k 1"))
    page = read(report.write(tmp_path).read_text())
    assert "2 violations of what was promised." in page.said  # admission and owners
    assert "1 × two at once" in page.said
    assert "b acquired 'k' while a held it: 2 of 1 permits in use" in page.said
    assert "3.000000 s  b own key='k' id=2" in page.said


def test_names_are_text_and_nothing_else(tmp_path: Path) -> None:
    nasty = '<script>alert("x")</script>&'
    events = story("1 a ask k 1\n2 a own k 1\n3 b own k 2", engine=nasty)
    for event in events[1:-1]:
        event |= {"who": event["who"] + nasty, "key": nasty}
    history.write(tmp_path / "history.jsonl", events)
    page = read(report.write(tmp_path).read_text())
    assert "script" not in page.tags
    assert nasty in page.said


def test_of_several_storms_each_has_its_part_and_how_to_do_it_again(tmp_path: Path) -> None:
    for name in ("redis", "sqlite"):
        (tmp_path / name).mkdir()
        events = story(KILLED, engine=name.title(), seed=7, members=3, faults=["kill", "pause"])
        history.write(tmp_path / name / "history.jsonl", events)
        verdict = {"workload": "counter", "checker": "writes", "promised": name == "redis", "checked": 9,
                   "violations": {"lost": 2} if name == "sqlite" else {}, "undecided": [], "first": []}  # fmt: skip
        told = {"engine": name.title(), "seed": 7, "seconds": 60.0, "members": 3, "faults": {"kill": 4},
                "acquired": {"counter": 300}, "verdicts": [verdict]}  # fmt: skip
        (tmp_path / name / "verdicts.json").write_text(json.dumps(told))
    page = read(report.write(tmp_path).read_text())
    assert page.said.count("All promises were kept.") == 2
    assert "acquired locks 300 times in 60 s, while 4 faults" in page.said
    assert (
        "holdfast storm --engine redis --for 60s --seed 7 --members 3 --workload test --faults kill,pause" in page.said
    )
    assert "Side by side" in page.said
    assert "What no lock can promise" in page.said
    assert "2 × lost" in page.said
    assert "code" in page.tags
    assert "`" not in page.said


def test_a_storm_of_hours_is_drawn_by_wider_windows() -> None:
    found = figures([{"at": 0.0, "what": "done", "id": 1}, {"at": 36_000.0, "what": "done", "id": 2}])
    assert len(found.successes) == 360_001
    assert len(pictures.availability(found)) < 5000


def test_an_empty_or_unfinished_history_has_a_page_as_well(tmp_path: Path) -> None:
    history.write(tmp_path / "history.jsonl", story("1 a ask k 1")[:1])
    read(report.write(tmp_path).read_text())
    history.write(tmp_path / "history.jsonl", [])
    read(report.write(tmp_path).read_text())


def test_the_command_says_where_the_report_is_or_what_is_wrong(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert __main__.main([str(tmp_path)]) == 2
    assert "has no history.jsonl" in capsys.readouterr().err
    (tmp_path / "history.jsonl").write_text("nonsense\n")
    assert __main__.main([str(tmp_path)]) == 2
    assert "history.jsonl, line 1: not JSON" in capsys.readouterr().err
    history.write(tmp_path / "history.jsonl", story(KILLED))
    assert __main__.main([str(tmp_path)]) == 0
    assert capsys.readouterr().out == f"{tmp_path / 'report.html'}\n"
    assert __main__.main([]) == 2
