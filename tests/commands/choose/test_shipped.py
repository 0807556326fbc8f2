"""The figures in the package are those of the measured pages, and name their source."""

import fnmatch
import json
import tomllib
from importlib import resources
from pathlib import Path
from typing import Any

import pytest

from bench.choosing import page as choosing_page
from bench.common import shipped as converter
from bench.common.parts import Origin
from holdfast._commands.choose import shipped
from holdfast._commands.choose.deployments import BY_KEY, DEPLOYMENTS, FAULTS, KEPT, STOPS
from holdfast._commands.choose.lock_figures import shipped_lock_figures
from holdfast._commands.choose.locking_modes import strategies
from tests.support import ROOT

MADE = {name: ROOT / "bench" / "results" / f"{name}.md" for name in ("locks", "waiting", "placement")}
GUARANTEES = (ROOT / "tests" / "FAULTS.md").read_text()


@pytest.mark.parametrize("name", MADE)
def test_the_data_and_its_page_are_of_one_run(name: str) -> None:
    data = shipped.load(name)
    assert ROOT / data["page"] == MADE[name]
    assert str(Origin(data["made_by"], data["machine"])) in MADE[name].read_text()


def test_the_figures_of_other_locks_are_those_of_the_page() -> None:
    tables = converter.tables(MADE["locks"].read_text())
    (on_page,) = (one for one in tables if one["section"] == "For `holdfast choose`")
    assert {title.partition(": ")[0] for title in on_page["rows"]} == {one.engine for one in DEPLOYMENTS}
    for title, row in on_page["rows"].items():
        engine, _, name = title.partition(": ")
        table = shipped.table("locks", engine, "One key, 8 processes, 1 ms inside")
        assert [table.figure(name, column) for column in on_page["columns"]] == row


def test_what_is_written_is_what_was_parsed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(converter, "MEASURED", tmp_path)
    page = MADE["locks"].read_text()
    converter.ship("locks", Origin("make it", "here, 2030-01-02"), page)
    written = json.loads((tmp_path / "locks.json").read_text())
    assert (written["tables"], written["date"]) == (converter.tables(page), "2030-01-02")


@pytest.mark.parametrize(
    ("cell", "number"),
    [
        ("186 (173 … 205)", [186, 173, 205]), ("3,706", 3706), ("0.98 ± 0.03", 0.98),
        ("1.066 (even: 1.069)", [1.066, 1.069]),
        ("0.1 ms", 0.0001), ("1,004 ms", 1.004), ("1.25 s (900 ms … 2.00 s)", [1.25, 0.9, 2]), ("38 %", 0.38),
        ("36% of what moved", 0.36), ("2.0", 2), ("–", None), ("too few", None), ("no weights", None),
        ("24 (10,000)", [24, 10000]), ("not in 60 s (1 of 3)", None),
    ],
)  # fmt: skip
def test_a_cell_is_a_number_in_its_unit(cell: str, number: Any) -> None:
    assert converter.number(cell) == number


@pytest.mark.parametrize("name", ["deployments", *MADE])
def test_it_says_by_what_on_which_machine_and_when_it_was_measured(name: str) -> None:
    data = shipped.load(name)
    assert data["made_by"].startswith(("make ", "holdfast ", "python -m bench"))
    assert data["machine"].startswith("Python 3.")
    assert data["date"] in data["machine"]


def test_figures_of_every_deployment_make_sense() -> None:
    measured = shipped_lock_figures()
    assert set(measured.figures) == set(BY_KEY)
    for key, one in measured.figures.items():
        assert 0 < one.kept_pair_s < one.pair_s
        assert one.batched_per_s > one.handovers_per_s > 0
        record = shipped.load("deployments")["deployments"][key]
        promised_s = BY_KEY[key].claim_lasts_s(record["ttl_s"])
        assert record["takeover_s"] <= promised_s + 2, "what the page promises, and a busy machine"
        assert one.turns_per_s(0) == pytest.approx(one.handovers_per_s)
        assert one.turns_per_s(10) < 0.1


def test_ways_that_are_not_advised_are_those_that_hand_over_less_or_ask_more() -> None:
    waiters, handovers = strategies()
    queue_per_s = handovers.pop("Queue")
    assert set(handovers) == {"Spin", "Poll", "Backoff", "Adaptive"}

    def figure(strategy: str, column: str) -> float:
        return shipped.table("waiting", "Measured").numbers(f"{waiters}, {strategy}", column)[0]

    for strategy, per_s in handovers.items():
        assert figure(strategy, "calls per hand-over") > figure("Queue", "calls per hand-over")
        assert per_s < 1.5 * queue_per_s
        # Adaptive joins the same queue after a millisecond, so only noise tells their waits apart.
        assert figure(strategy, "max") > (0.8 if strategy == "Adaptive" else 2) * figure("Queue", "max")


TESTED_BY = {
    "sqlite": {
        "restart": "test_what_killed_writers_had_committed_is_recovered_from_the_log",
        "power": "test_after_a_reboot_nobody_of_before_holds_anything_and_tokens_go_on",
    },
    "redis": {"restart": "test_a_restart_without_persistence_ends_leases_and_queues_waiters_anew"},
    "redis-synced": {"restart": "test_leases_go_on_through_a_restart_with_persistence"},
    "postgres": {"restart": "test_a_crash_forgets_no_holder_and_no_queue"},
    "etcd": {
        "restart": "test_leases_outlive_a_restart_and_waiters_get_their_turn",
        "node": "test_leases_and_waiters_outlive_the_leader",
    },
    "zookeeper": {
        "restart": "test_a_restart_of_the_server_keeps_leases_and_waiters",
        "node": "test_leases_and_waiters_outlive_the_leader",
    },
    "quorum": {
        "restart": "test_a_lease_goes_on_over_a_restart_of_nodes_that_sync",
        "node": "test_a_minority_of_dead_nodes_stops_nobody",
    },
    "postgres-standby": {
        "restart": "test_a_crash_forgets_no_holder_and_no_queue",
        "node": "test_a_promoted_standby_goes_on_where_the_primary_was",
    },
    "sentinel": {
        "restart": "test_a_lease_that_the_next_primary_lacks_is_reported_lost_and_its_cell_refuses_writes",
        "node": "test_a_lease_that_the_next_primary_lacks_is_reported_lost_and_its_cell_refuses_writes",
    },
    "cluster": {
        "restart": "test_a_primary_that_dies_in_the_middle_of_a_wait_is_replaced_and_the_queue_goes_on",
        "node": "test_a_primary_that_dies_in_the_middle_of_a_wait_is_replaced_and_the_queue_goes_on",
    },
}


@pytest.mark.parametrize("one", DEPLOYMENTS, ids=lambda one: one.key)
def test_what_is_said_of_a_fault_is_kept_by_a_test_that_the_guarantees_of_that_engine_name(one: Any) -> None:
    assert set(one.faults) == set(FAULTS)
    engine = one.key.partition("-")[0]
    (section,) = (part for part in GUARANTEES.split("\n## ") if part.startswith(engine))
    for fault, outcome in one.faults.items():
        tested_by = TESTED_BY[one.key].get(fault)
        assert outcome.explanation
        assert tested_by or outcome.kind == STOPS or fault == "power"
        assert not tested_by or f'"{tested_by}"' in section
    assert one.kind_after("restart") == KEPT or one.kind_after("power") != KEPT, (
        "no disk keeps through a cut what it does not else"
    )


def test_other_locks_on_each_engine_are_in_the_tables() -> None:
    for one in DEPLOYMENTS:
        table = shipped.table("locks", one.engine, "One key, 8 processes, 1 ms inside")
        assert table.figure("holdfast", "hand-overs/s")
        assert any(not name.startswith("holdfast") for name in table.rows)


def test_the_page_of_choosing_has_the_table_of_this_data() -> None:
    page = choosing_page.PAGE.read_text()
    assert page == choosing_page.written(page), "python -m bench.choosing.page writes it anew"
    assert choosing_page.table() in page


def test_the_wheel_has_the_data() -> None:
    patterns = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["setuptools"]["package-data"]
    files = [file.name for file in resources.files("holdfast._commands.choose").joinpath("measured").iterdir()]
    assert {f"{name}.json" for name in ("deployments", *MADE)} == set(files)
    for file in files:
        assert any(fnmatch.fnmatch(f"measured/{file}", pattern) for pattern in patterns["holdfast._commands.choose"])
