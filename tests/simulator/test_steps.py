"""Faults strike at the steps that they name, on every engine, and most runs have three contenders."""

from collections import Counter

import pytest

from holdfast.lab.history import Event
from holdfast.lab.servers import NotInstalled
from simulator.faults import APPLIED, ARRIVES, SENDS, USES, Fault
from simulator.plan import Plan
from simulator.protocols import KINDS, plan_of
from simulator.shrink import shrink
from simulator.simulation import run

MOMENTS = (SENDS, APPLIED, ARRIVES, USES)


def quiet(protocol: str, *faults: Fault) -> Plan:
    """Return a run in which one host works once, and only ``faults`` disturb it."""
    try:
        KINDS[protocol].backend.require()
    except NotInstalled as error:
        pytest.skip(str(error))
    plan = plan_of(protocol, 1)
    return plan.but(
        hosts=1, tasks=1, rounds=1, keys=1, ttl_s=3.0, least_ttl_s=3.0, work_s=0.1, think_s=0.0, idle_until=0.0,
        base_s=0.001, has_slow_messages=False, tame=True, rates=(1.0,) * (1 + plan.nodes), constants=(), faults=faults,
    )  # fmt: skip


def at_step(kind: str, step: str, moment: str, for_s: float = 0.5, skips: int = 0) -> Fault:
    return Fault(0.0, kind, 0, for_s, step=step, moment=moment, skips=skips, within_s=5.0)


def noted(plan: Plan, what: str) -> list[Event]:
    return [event for event in run(plan).events if event["what"] == what]


@pytest.mark.parametrize(
    ("protocol", "step"),
    [
        ("lock", "leave"),
        ("lock@redis", "leave"),
        ("lock@postgres", "leave"),
        ("lock@sqlite", "leave"),
        ("lock@quorum", "node LEAVE"),
        ("lock@documents", "document write"),
        ("store", "ProbeNode"),
    ],
)
def test_the_moments_of_a_step_come_in_their_order(protocol: str, step: str) -> None:
    struck = [noted(quiet(protocol, at_step("pause", step, moment)), "fault") for moment in MOMENTS]
    assert [[one["step"] for one in faults] for faults in struck] == [[f"{step}, {moment}"] for moment in MOMENTS]
    sends, applied, arrives, uses = (fault["at"] for (fault,) in struck)
    assert sends < applied < arrives <= uses


@pytest.mark.parametrize(("moment", "value"), [(SENDS, None), (APPLIED, 1), (ARRIVES, 1), (USES, 1)])
def test_a_put_whose_host_is_killed_has_taken_effect_unless_it_was_not_sent(moment: str, value: int | None) -> None:
    events = run(quiet("lock", at_step("kill", "put", moment))).events
    killed = next(at for at, event in enumerate(events) if event["what"] == "killed")
    assert not any(event["what"] == "done" and event.get("version", 0) > 1 for event in events[:killed])
    assert next(event for event in events[killed:] if event["what"] == "done")["value"] == value


@pytest.mark.parametrize(("kind", "moment"), [("late there", SENDS), ("late back", APPLIED), ("pause", USES)])
def test_a_fault_holds_up_the_very_request_at_which_it_strikes(kind: str, moment: str) -> None:
    (own,) = noted(quiet("lock", at_step(kind, "enter", moment)), "own")
    assert 0.5 <= own["at"] < 0.6


def test_a_fault_lets_some_requests_pass_and_waits_only_for_its_time() -> None:
    fault = at_step("pause", "leave", SENDS, skips=1)
    events = run(quiet("lock", fault).but(rounds=3)).events
    assert [event["what"] for event in events if event["what"] in ("own", "fault")] == ["own", "own", "fault", "own"]
    assert not noted(quiet("lock", fault._replace(within_s=0.001)).but(rounds=3), "fault")


def test_faults_at_steps_are_saved_with_their_plan_and_can_be_shrunk_away() -> None:
    needed = at_step("kill", "put", APPLIED)
    plan = quiet("lock", at_step("pause", "enter", USES), needed, at_step("deaf", "leave", APPLIED))
    assert Plan.load(plan.dump()) == plan
    assert shrink(plan, lambda one: bool(noted(one, "killed"))).faults == (needed,)


def test_the_seeds_of_ci_strike_each_request_of_a_lock() -> None:
    faults = (fault for seed in range(1, 51) for fault in noted(plan_of("lock", seed), "fault"))
    struck = Counter(fault["step"].partition(",")[0] for fault in faults if "step" in fault)
    assert min(struck[step] for step in ("enter", "renew", "leave", "open", "put", "signal")) >= 3


@pytest.mark.parametrize(("engine", "seeds"), [("memory", 50), ("store", 50), ("redis", 5), ("quorum", 5)])
def test_most_runs_have_three_hosts_on_one_key(engine: str, seeds: int) -> None:
    protocols = [protocol for protocol, kind in KINDS.items() if kind.backend.name == engine]
    plans = [plan_of(protocol, seed) for protocol in protocols for seed in range(1, seeds + 1)]
    assert sum(plan.hosts >= 3 and plan.keys == 1 for plan in plans) > len(plans) / 2
