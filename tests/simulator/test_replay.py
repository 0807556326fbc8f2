"""A seed always causes the same run, and a failing run is described briefly."""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from holdfast.lab.servers.server import NotInstalled
from simulator import constants
from simulator.__main__ import main
from simulator.faults import Fault
from simulator.plan import Plan
from simulator.protocols import KINDS, PROTOCOLS, plan_of
from simulator.simulation import Outcome, run
from tests.support.saved_plans import saved_plan

RUNS = [(protocol, 1 + number % 7) for number, protocol in enumerate(PROTOCOLS)]
RUNS += [(protocol, seed) for protocol in PROTOCOLS if "@" not in protocol for seed in (8, 9)]

TRACES = f"""
from simulator.simulation import run
from tests.support.saved_plans import saved_plan
from simulator.protocols import plan_of
for protocol, seed in reversed({RUNS!r}):
    print(run(plan_of(protocol, seed)).trace())
"""


def require(*protocols: str) -> None:
    try:
        for protocol in protocols:
            KINDS[protocol].backend.require()
    except NotInstalled as missing:
        pytest.skip(str(missing))


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_a_seed_replays_to_the_same_trace_here_and_in_another_process() -> None:
    require(*PROTOCOLS)
    first = [run(plan_of(*one)).trace() for one in RUNS]
    assert len(set(first)) == len(first), "no two seeds are alike"
    for hash_seed in ("0", "4711"):
        said = subprocess.run(
            [sys.executable, "-c", TRACES],
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            capture_output=True,
            text=True,
            check=True,
        )
        assert said.stdout.split() == first[::-1]


@pytest.mark.parametrize("protocol", [one for one in PROTOCOLS if "@" not in one or one.startswith("lock@")])
def test_a_plan_is_data(protocol: str) -> None:
    require(protocol)
    plan = next(plan for seed in range(100) if len((plan := plan_of(protocol, seed)).faults) > 2)
    assert Plan.load(plan.dump()) == plan
    assert run(Plan.load(plan.dump())).trace() == run(plan).trace()


@pytest.mark.parametrize("name", ["quorum", "quorum-cells", "documents", "document-cells"])
def test_the_short_names_of_protocols_are_known(name: str) -> None:
    require(name)
    assert main(["--protocol", name, "--seeds", "1"]) == 0


def test_each_constant_that_seeds_draw_is_one_of_the_product_and_is_put_back() -> None:
    choices = dict(constants.CORE)
    for kind in KINDS.values():
        choices |= kind.backend.constants
    homes = {key: modules[0] for key in choices if (modules := constants.modules_with(key))}

    def values() -> dict[str, float]:
        return {key: getattr(home, key.rpartition(".")[2]) for key, home in homes.items()}

    before, drawn = values(), {key: choices[key][0] for key in homes}
    with constants.applied(drawn.items()):
        assert values() == drawn
    assert values() == before


def test_an_exception_in_a_run_fails_its_seed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("holdfast.core.session.Session.mark_held", lambda *_: 1 / 0)
    (violation,) = run(plan_of("lock", 3)).violations
    assert "ZeroDivisionError" in violation


def test_two_jobs_each_get_a_server_and_leave_nothing_behind() -> None:
    require("lock@redis")
    with tempfile.TemporaryDirectory() as folder:  # a short path, for the sockets
        command = [sys.executable, "-m", "simulator", "--engine=redis", "--workload=lock", "--workload=rate"]
        subprocess.run([*command, "--seeds=1-2", "--jobs=2"], env={**os.environ, "TMPDIR": folder}, check=True)
        assert not os.listdir(folder)


def test_one_seed_is_told_as_a_story(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--protocol", "lock", "--seeds", "3"]) == 0
    said = capsys.readouterr().out
    assert said.startswith("nothing was violated")
    assert "own" in said
    assert f"trace {run(plan_of('lock', 3)).trace()}" in said


@pytest.mark.parametrize("wrong", ["x", "3-1", "", "1-2-3"])
def test_seeds_that_are_none_are_refused(wrong: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main(["--seeds", wrong])
    assert "--seeds" in capsys.readouterr().err


def test_ctrl_c_ends_a_long_run_and_what_was_done_counts(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    def interrupted(self: object, tallies: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr("simulator.__main__._Progress.__call__", interrupted)
    results = tmp_path / "results.jsonl"
    assert main(["--seeds", "1-250", "--protocol", "lock", "--jobs", "1", "--json", str(results)]) == 130
    assert json.loads(results.read_text())["seeds"] == 100
    assert "lock       100 seeds" in capsys.readouterr().out


def test_results_that_cannot_be_kept_are_told_before_the_run(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit):
        main(["--seeds", "1-100000000", "--json", str(tmp_path / "none" / "x.json")])
    assert "No such file" in capsys.readouterr().err


@pytest.mark.parametrize("protocol", ["election", "sticky"])
def test_a_host_whose_clock_was_slow_gets_on_once_that_is_healed(protocol: str) -> None:
    for seed in range(1, 7):
        plan = plan_of(protocol, seed)
        slow = tuple(Fault(0.0, "drift", host, 2.5 * plan.ttl_s, 0.1) for host in range(plan.hosts))
        outcome = run(plan.but(tame=False, faults=slow))
        assert outcome.faults == plan.hosts
        assert outcome.violations == []


def test_a_claim_to_a_partition_that_is_lost_while_nobody_answers_is_followed_by_another() -> None:
    """It was asked for, in vain, and then waited for for ever: the partition had no owner."""
    assert run(saved_plan("partitions", 1913).but(tasks=2)).violations == []


def test_a_leader_that_stops_when_unsure_may_be_lost_to_one_slow_renewal() -> None:
    """With nothing broken: a renewal takes longer than it is waited for."""

    def is_told(outcome: Outcome) -> bool:
        stops = {event["id"] for event in outcome.events if event.get("ends_when_unsure")}
        return any(event.get("why") == "told" and event["id"] in stops for event in outcome.events)

    plans = (plan_of("election", seed) for seed in range(1, 1000))
    slow = (one.but(tame=True, faults=(), has_slow_messages=True, base_s=one.least_ttl_s / 10) for one in plans)
    assert next(filter(is_told, map(run, slow))).violations == []


def test_a_host_that_was_paused_past_its_lease_does_not_begin_the_work() -> None:
    outcome = run(saved_plan("once-per@postgres", 212))
    assert [event["who"] for event in outcome.events if event["what"] == "ran" and event["tick"] == 1] == ["h1"]
    assert outcome.violations == []


def test_a_client_notices_a_restart_between_its_subscription_and_the_reply() -> None:
    assert not run(saved_plan("extend", 100033)).violations


def test_the_mark_of_a_run_that_did_not_begin_is_removed_again_after_a_failover(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The former primary confirms the removal. Unless the client repeats it, the work is skipped."""
    plan = saved_plan("once", 5350)
    assert run(plan).violations == []

    monkeypatch.setattr("holdfast.core.renewal.recent_releases.RecentReleases.add", lambda *_: None)
    outcome = run(plan)
    (violation,) = outcome.violations
    assert "has ended, but the engine keeps it" in violation
    assert [event["key"] for event in outcome.events if event["what"] == "differs"] == ["once:begun:x"]
    assert run(plan.but(faults=tuple(fault for fault in plan.faults if fault.kind != "failover"))).violations == []


def test_a_slow_node_does_not_refute_a_quorum_lease_whose_token_is_not_remembered() -> None:
    outcome = run(saved_plan("sticky@quorum", 6))
    assert "told" not in {event["why"] for event in outcome.events if event["what"] == "lost"}
    assert outcome.violations == []


def test_a_late_retry_goes_on_while_a_slow_store_answers() -> None:
    """It waits for six seconds behind its client's first write, which checks a new store."""
    assert run(saved_plan("semaphore@documents", 83)).violations == []


def test_a_split_vote_does_not_shorten_the_wait_that_a_quorum_reports() -> None:
    assert run(saved_plan("claimants@quorum", 53)).violations == []


def test_a_spike_replays_to_the_same_trace_wherever_its_callers_lie_in_memory() -> None:
    assert len({run(plan_of("rush", 9)).trace() for _ in range(5)}) == 1
