"""The page of clusters shows every scenario as it was measured."""

import dataclasses
from typing import Any

from holdfast.lab.clusters.catalog import scenarios
from holdfast.lab.clusters.findings import ClusterFindings
from tools import cluster_table


def shown(event: str, **figures: Any) -> str:
    found = ClusterFindings("etcd", event, 15.0, "3.4", writes=9, leaders=6, away_s=1.0, **figures)
    return cluster_table.results([{"findings": dataclasses.asdict(found)}])


def test_the_page_is_made_from_the_saved_results() -> None:
    assert cluster_table.PAGE.read_text(encoding="utf-8") == cluster_table.page(), "run `make generate`"


def test_every_scenario_has_a_saved_result() -> None:
    assert {(row["findings"]["cluster"], row["findings"]["event"]) for row in cluster_table.saved()} == set(scenarios())


def test_a_missed_aim_is_bold_and_an_excused_one_names_its_exception() -> None:
    table = shown("failover", second_holders=2, lost_writes=3, deposed=1, problems=["it rained"])
    assert "| **2** | **3 of 9** | **1 of 6** | 1.0 | **no end** |" in table
    assert "Of 1 scenarios, 0 met every aim." in table
    assert "- etcd, 3.4, planned failover: it rained." in table
    assert "| 2 (2) | 3 of 9 (1) | 0 of 6 |" in shown("empty", second_holders=2, lost_writes=3, pause_s=1.0)


def test_a_line_adds_up_its_scenarios_and_hides_no_missed_aim() -> None:
    good = ClusterFindings("etcd", "kill", 15.0, "3.4", writes=9, leaders=6, away_s=1.0, pause_s=2.0)
    bad = dataclasses.replace(good, event="hang", lost_writes=1, pause_s=3.0)
    table = cluster_table.results([{"findings": dataclasses.asdict(found)} for found in (good, bad)])
    assert "| etcd | faults | 0 | **1 of 18** | 0 of 12 | 1.0 | 2.0–3.0 |" in table
    assert "- etcd, 3.4, primary hangs: " in table
    assert "primary killed" not in table


def test_the_page_keeps_the_counts_of_each_line_that_did_harm_and_adds_up_the_others() -> None:
    planned = ClusterFindings("etcd", "failover", 15.0, "3.4", writes=9, leaders=6, away_s=1.0, pause_s=1.0)
    fault = dataclasses.replace(planned, event="hang", deposed=1)
    tables = cluster_table.brief_results([{"findings": dataclasses.asdict(found)} for found in (planned, fault)])
    harmless, harmful = tables.split("These events did harm:")
    assert "lost none of 9 writes, and deposed none of 6 leaders" in harmless
    assert "| etcd | planned | 1.0 | 1.0 |" in harmless
    assert "| etcd | faults | 0 | 0 of 9 | **1 of 6** | 1.0 |" in harmful


def test_a_needless_pause_a_long_wait_and_a_late_refusal_are_bold() -> None:
    assert "| **16.0** | 0.2 | – | – | – |" in shown("failover", pause_s=16.0, client_pause_s=0.2)
    late = {"late_tries": 6, "late_refusals": ["idle, ttl_s=15"]}
    table = shown("crash", pause_s=0.5, client_pause_s=0.2, longest_wait_s=20.0, held_back_s=19.0, **late)
    assert "| 0.5 | 0.2 | **20.0** | **19.0** | **1 of 6** |" in table


def test_the_page_names_the_deployments_that_were_measured_on_an_overloaded_machine() -> None:
    found = dataclasses.asdict(ClusterFindings("etcd", "kill", 15.0, "3.4"))
    rows = [{"findings": found, "machine": "Linux", "load": load} for load in (2.0, 30.2, 60.0)]
    assert "2 scenarios of `etcd` ran at a load average of 30 to 60" in cluster_table.run(rows)
    assert "load average" not in cluster_table.run(rows[:1])


def test_a_result_without_the_waits_has_not_met_every_aim_and_is_measured_again() -> None:
    assert "Of 1 scenarios, 0 met every aim." in shown("kill", pause_s=1.0)
    good = ClusterFindings("etcd", "kill", 15.0, "3.4", pause_s=1.0, held_back_s=1.0)
    partial = dataclasses.replace(good, event="hang", held_back_s=None)
    bad = dataclasses.replace(good, event="cut", held_back_s=30.0)
    rows = [{"findings": dataclasses.asdict(found)} for found in (good, partial, bad)]
    assert set(scenarios()) - set(cluster_table.unsettled(rows)) == {("etcd", "kill")}
