"""`python -m bench rush` counts what becomes of each caller, notices harm, and fills its page."""

import math
import multiprocessing
import time
from collections import Counter
from dataclasses import replace
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import pytest

import holdfast
from bench.common.parts import Origin
from bench.rush import check, crew, page, plan, targets
from bench.rush.engines import ENGINES
from bench.rush.load import Load
from bench.rush.outcome import Outcome, count_overlaps
from bench.rush.tally import Hold, Tally

CALM = Outcome(
    load=plan.RUSH.calm(),
    offered_per_s=100,
    served_per_s=100,
    refused=0,
    late_s=0,
    errors=Counter(),
    overlaps=0,
    bystander_s=0,
    leases_lost=0,
    hand_over_s=None,
)


@pytest.mark.parametrize(
    ("holds", "count"),
    [
        ([("a", 0, 1, 1), ("a", 1, 2, 1), ("b", 0, 2, 1)], 0),
        ([("a", 0, 9, 1), ("a", 1, 2, 1), ("a", 3, 4, 1)], 2),
        ([("permits", 0, 1, 0.25)] * 5, 1),
        ([("once", 0, math.inf, 1), ("once", 5, math.inf, 1)], 1),
    ],
)
def test_an_overlap_is_a_holder_for_which_there_was_no_room(holds: list[Any], count: int) -> None:
    assert count_overlaps([Hold(*hold) for hold in holds]) == count


def test_a_report_has_timeouts_errors_lost_leases_and_calls_that_hang() -> None:
    with holdfast.connect("memory://") as client, client.lock("ended") as lease:
        tally = Tally(Load(timeout_s=0.01), [lease])
    for error in (holdfast.AcquireTimeout("busy"), holdfast.Unavailable("down")):
        with tally.call():
            raise error
    ours, theirs = multiprocessing.Pipe()
    with ours, theirs:
        with tally.call(), tally.bystander():
            time.sleep(0.03)
            tally.report_at_end(theirs)
        report = ours.recv()
    assert (report.refused, report.errors, report.leases_lost) == (1, {"Unavailable": 1}, 1)
    assert report.late_s >= 0.02
    assert report.bystander_s >= 0.03


@pytest.mark.parametrize(
    ("harm", "aim"),
    [
        ({"served_per_s": 59}, "spike"),
        ({"late_s": 1}, "latest timeout, s"),
        ({"errors": Counter(Unavailable=1)}, "other errors"),
        ({"overlaps": 1}, "overlaps"),
        ({"leases_lost": 1}, "bystander's lost leases"),
        ({"bystander_s": 1}, "bystander's lock, s"),
    ],
)
def test_each_kind_of_harm_misses_its_own_aim(harm: dict[str, Any], aim: str) -> None:
    judged = targets.of_rows("Redis", [plan.Row("spike", CALM, CALM._replace(**harm))])
    assert [verdict.what for verdict in judged if not verdict.holds] == [f"Redis: {aim}"]


@pytest.mark.parametrize(
    ("harm", "code", "verdict"),
    [
        ({"served_per_s": 30, "refused": 900, "late_s": 2}, 0, "No second holder"),
        ({"overlaps": 1}, 1, "1 × a second holder"),
        ({"served_per_s": 5}, 1, "a stall"),
        ({"errors": Counter(Unavailable=2)}, 1, "2 × Unavailable"),
    ],
)
def test_the_short_rush_fails_on_harm_but_not_on_timeouts(
    harm: dict[str, Any], code: int, verdict: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(plan, "short_rush", lambda _: [plan.Row("spike", CALM, CALM._replace(**harm))])
    assert check.main([]) == code
    assert verdict in capsys.readouterr().out


def test_the_page_and_the_picture_show_a_lock_that_serves_nobody(measured: Path) -> None:
    jammed = CALM._replace(load=Load(arrivals_per_s=1000), offered_per_s=1000, served_per_s=0)
    results = {"locks-etcd": [plan.Row("arrivals", CALM, jammed)], "trips-etcd": dict.fromkeys(plan.HAND_OVERS, 2.0)}
    page.publish(results, Origin("make it", "this machine"))
    written = (measured / "rush.md").read_text()
    assert "| 8 tasks | 100 |\n| arrivals | 0 (0.00) |" in written
    assert "| 8 processes | 2.0 |" in written
    assert "falls short" in page.report(results)
    assert "falls short" not in written
    assert len(ElementTree.parse(measured / "rush.svg").findall(".//{*}circle")) == 1


@pytest.mark.slow
@pytest.mark.parametrize("load", [Load(api="threads", callers=20), Load(callers=20, cancels=True)], ids=str)
def test_a_spike_of_impatient_callers_is_refused_and_a_few_callers_are_served_afterwards(load: Load) -> None:
    with ENGINES["sqlite"].serve() as url:
        spike, afterwards = crew.measure_with_recovery(url, replace(load, processes=2, timeout_s=0.005))
    assert spike.refused
    assert afterwards is not None
    assert afterwards.served_per_s
    assert not afterwards.refused
    assert not spike.overlaps + afterwards.overlaps
