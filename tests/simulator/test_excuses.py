"""An excuse covers one name for one stretch of time, and names the assumption that was broken."""

import pytest

from holdfast.lab.checkers import Verdict
from simulator.checks import excuses, order_within
from simulator.checks.breaches import LONG_AGO, Assumption, Breach, Breaches
from simulator.environment import Environment
from simulator.faults import Fault
from simulator.protocols import KINDS, plan_of
from simulator.simulation import run
from tests.support.saved_plans import saved_plan


def broken(assumption: Assumption, host: str = "") -> Breaches:
    """Return a breach for the name x from 10 s to 11 s, with effects up to 12 s."""
    breaches = Environment(plan_of("lock", 1), one_connection=False).breaches
    breaches.all.append(Breach(assumption, {"x"}, 10.0, 11.0, 12.0, spreads_until=11.0, host=host))
    return breaches


def passes(
    breaches: Breaches, check: str = "admission", key: str = "lock:x", at: float = 11.5, who: str = "h0"
) -> bool:
    verdict, event = Verdict(check), {"at": at, "what": "own", "who": who, "key": key}
    verdict.add("wrong", "something is wrong", event)
    assert len(excuses.apply([verdict], [event], breaches)) == verdict.ok
    return verdict.ok


def test_a_violation_passes_for_the_name_and_the_time_of_a_breach() -> None:
    assert passes(broken(Assumption.CLAIMS_KEPT))


def test_an_excuse_does_not_cover_another_name() -> None:
    assert not passes(broken(Assumption.CLAIMS_KEPT), key="lock:y")


@pytest.mark.parametrize("at", [9.9, 12.1])
def test_an_excuse_does_not_cover_another_time(at: float) -> None:
    assert not passes(broken(Assumption.CLAIMS_KEPT), at=at)


def test_a_breach_excuses_only_the_checks_that_rest_on_its_assumption() -> None:
    assert not passes(broken(Assumption.RUNNING))
    assert not any(passes(broken(assumption), "tokens") for assumption in Assumption)


def test_only_a_second_primary_excuses_a_short_round_of_a_barrier() -> None:
    def is_excused(assumption: Assumption) -> bool:
        event = {"at": 11.5, "what": "done", "who": "h0", "key": "barrier:x"}
        return excuses.excuse("rounds: short", [event], "x", broken(assumption)) is not None

    assert list(filter(is_excused, Assumption)) == [Assumption.ONE_PRIMARY]


def test_the_pause_of_one_host_does_not_excuse_the_lost_lease_of_another() -> None:
    breaches = broken(Assumption.RUNNING, host="h0")
    assert passes(breaches, "fault_free", who="h0")
    assert not passes(breaches, "fault_free", who="h1")


def test_a_wrong_clock_excuses_only_its_own_host_for_holding_beyond_max_hold_s() -> None:
    breaches = broken(Assumption.HOST_CLOCK, host="h0")
    assert passes(breaches, "max hold", who="h0")
    assert not passes(breaches, "max hold", who="h1")


def test_a_holder_whose_clock_runs_at_half_speed_holds_beyond_max_hold_s() -> None:
    plan = saved_plan("detach", 488)
    outcome = run(plan)
    assert outcome.ok
    assert ("max hold", Assumption.HOST_CLOCK) in [(excused.check, excused.assumption) for excused in outcome.excused]
    outcome = run(plan.but(faults=tuple(fault for fault in plan.faults if fault.kind != "drift")))
    assert outcome.ok
    assert "max hold" not in [excused.check for excused in outcome.excused]


def test_a_disturbance_of_one_name_does_not_extend_the_bounds_of_another() -> None:
    breaches = broken(Assumption.CONNECTED)
    assert (breaches.disturbed_until("lock:x"), breaches.disturbed_until("lock:y")) == (11.0, LONG_AGO)


def test_a_run_reports_the_assumption_behind_each_excuse() -> None:
    plan = plan_of("lock", 1)
    pause = Fault(0.0, "pause", 0, 6.0, step="open", moment="before it is sent", within_s=5.0)
    outcome = run(
        plan.but(
            hosts=1, tasks=1, rounds=1, keys=1, ttl_s=3.0, least_ttl_s=3.0, think_s=0.0, idle_until=0.0, base_s=0.001,
            has_slow_messages=False, rates=(1.0, 1.0), constants=(), faults=(pause,),
        )
    )  # fmt: skip
    assert outcome.ok
    assert [(one.check, one.assumption) for one in outcome.excused] == [("fault_free", Assumption.RUNNING)]


def test_a_waiter_whose_short_lease_expires_amid_lost_races_is_served_later() -> None:
    outcome = run(saved_plan("rush@documents", 600091))
    assert outcome.violations == []
    assert ("order within: expired", Assumption.ROOM) in [(one.check, one.assumption) for one in outcome.excused]


@pytest.mark.parametrize(
    ("expired_tokens", "assumption", "is_excused"),
    [
        pytest.param([1], Assumption.ROOM, True, id="its place ahead has expired amid lost races"),
        pytest.param([], Assumption.ROOM, False, id="it has kept its place"),
        pytest.param([3], Assumption.ROOM, False, id="it was behind even before"),
        pytest.param([1], Assumption.DISKS_KEPT, False, id="no race was lost"),
    ],
)
def test_lost_races_excuse_only_the_overtaking_of_a_waiter_whose_place_has_expired(
    expired_tokens: list[int], assumption: Assumption, is_excused: bool
) -> None:
    steps = [
        {"what": "calls", "id": "first", "timeout_s": None},
        {"what": "waits", "id": "first"},
        {"what": "calls", "id": "second", "timeout_s": None},
        *({"what": "expired", "id": "first", "token": token} for token in expired_tokens),
        {"what": "own", "id": "second", "token": 2, "claim": "b"},
        {"what": "own", "id": "first", "token": 4, "claim": "a"},
    ]
    events = [{"at": 10.0 + number / 10, "who": "h0", "key": "lock:x", **step} for number, step in enumerate(steps)]
    verdict = order_within.check(events)
    excuses.apply([verdict], events, broken(assumption))
    assert verdict.ok == is_excused


def test_after_a_pause_a_handshake_that_has_outlasted_its_caller_is_one_connection_more() -> None:
    plan = saved_plan("crowd@postgres", 124)
    KINDS[plan.protocol].backend.require()
    outcome = run(plan)
    assert outcome.violations == []
    assert {one.assumption for one in outcome.excused if one.check.endswith("handshake")} == {Assumption.RUNNING}


def test_a_client_may_have_one_more_connection_while_it_cancels_an_unanswered_call() -> None:
    plan = saved_plan("long-holds@postgres", 572780)
    KINDS[plan.protocol].backend.require()
    outcome = run(plan)
    assert outcome.violations == []
    assert "connections: cancellation" in [excused.check for excused in outcome.excused]


def test_a_client_may_have_one_more_connection_while_it_cancels_the_query_of_a_handshake() -> None:
    assert passes(broken(Assumption.CONNECTED, host="h0"), "connections: cancelled handshake")
    assert not passes(broken(Assumption.CONNECTED, host="h0"), "connections: late handshake")


def test_a_client_may_have_one_more_connection_while_it_tests_its_listener(monkeypatch: pytest.MonkeyPatch) -> None:
    plan = saved_plan("crowd@postgres", 836387)
    KINDS[plan.protocol].backend.require()
    assert run(plan).violations == []

    uncounted = "simulator.backends.postgres_links.ThreadedClient._probe"
    monkeypatch.setattr(uncounted, lambda client, *args: client._link._probe(*args))
    assert {violation.partition(" has ")[2] for violation in run(plan).violations} == {"4 connections"}


def test_only_the_network_of_its_own_host_excuses_a_cancellation() -> None:
    def is_excused(assumption: Assumption, who: str = "h0") -> bool:
        event = {"at": 11.5, "what": "connections", "who": who}
        return excuses.excuse("connections: cancellation", [event], "x", broken(assumption, host="h0")) is not None

    assert list(filter(is_excused, Assumption)) == [Assumption.CONNECTED]
    assert not is_excused(Assumption.CONNECTED, who="h1")


def test_only_a_pause_of_its_own_host_excuses_a_late_handshake() -> None:
    def is_excused(assumption: Assumption, who: str = "h0", kind: str = "late handshake") -> bool:
        event = {"at": 11.5, "what": "connections", "who": who}
        return excuses.excuse(f"connections: {kind}", [event], "x", broken(assumption, host="h0")) is not None

    assert list(filter(is_excused, Assumption)) == [Assumption.RUNNING]
    assert not is_excused(Assumption.RUNNING, who="h1")
    assert not is_excused(Assumption.RUNNING, kind="too many")
