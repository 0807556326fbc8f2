"""The checks "it comes back" and "busy is true", on planted histories."""

import math

import pytest

from holdfast.lab.checkers import Verdict
from holdfast.model import Turnstile
from simulator.checks import busy_is_true, comes_back
from simulator.checks.busy_is_true import Refusal, Stay
from simulator.checks.comes_back import SERVED, Call, Disturbance

BACK_AT = 12
"""Two timeouts and 2 s after the disturbance of `recovery_of`."""


def calls_of(client="a", *, seconds=range(20), failing=(), takes_s=0.01) -> list[Call]:
    return [Call(client, at, at + takes_s, "timeout" if at in failing else SERVED) for at in seconds]


def recovery_of(calls: list[Call]) -> Verdict:
    return comes_back.check(calls, Disturbance(5.0, 8.0), timeout_s=1.0)


def test_calls_may_fail_until_two_timeouts_and_two_seconds_after_the_trigger() -> None:
    verdict = recovery_of(calls_of(failing=range(5, BACK_AT)))
    assert verdict.ok
    assert verdict.checked == 8


@pytest.mark.parametrize("at", [BACK_AT, 19])
def test_one_later_failure_of_a_small_client_is_reported(at: int) -> None:
    (violation,) = recovery_of(100 * calls_of("large") + calls_of("small", failing=[at])).violations
    assert violation.kind == "not served"
    assert violation.text.startswith("small")


def test_a_client_that_stays_slow_is_reported() -> None:
    calls = calls_of(seconds=range(5)) + calls_of(seconds=range(5, 20), takes_s=0.9)
    assert recovery_of(calls).counts == {"slow": 1}


def test_a_call_that_never_ends_is_reported() -> None:
    assert recovery_of([*calls_of(), Call("a", 6.0, math.inf, "no answer")]).counts == {"stuck": 1}


@pytest.mark.parametrize(
    "calls",
    [calls_of(failing=[2, 19]), calls_of(seconds=range(5, 20)), calls_of(seconds=range(BACK_AT)), []],
    ids=["failures before", "no calls before", "no calls after", "no calls"],
)
def test_a_history_that_proves_nothing_is_undecided(calls: list[Call]) -> None:
    verdict = recovery_of(calls)
    assert verdict.undecided
    assert not verdict.counts


def is_true(stays: list[Stay], *, capacity=1, weight=1, pauses=()) -> bool:
    """Judge a refusal of a call from 10 to 12 s."""
    turnstile = Turnstile("semaphore", "x", capacity)
    refusal = Refusal(Call("a", 10.0, 12.0, "AcquireTimeout"), turnstile, weight, "caller")
    by_address = {turnstile.address: stays, "semaphore:y": [Stay(0.0, 20.0, capacity, "other")]}
    return busy_is_true.check([refusal], by_address, pauses).ok


@pytest.mark.parametrize(
    ("since", "until", "expected"),
    [(0, 10, False), (0, 10.1, True), (11, 11.1, True), (11.9, 20, True), (12.1, 20, False)],
)
def test_busy_needs_a_claim_or_a_pause_at_some_moment_of_the_call(since, until, expected) -> None:
    assert is_true([Stay(since, until, 1, "other")]) == expected
    assert is_true([], pauses=[(since, until)]) == expected


def test_the_callers_own_claim_does_not_make_a_lock_busy() -> None:
    assert not is_true([Stay(10.5, 20.0, 1, "caller")])


def test_a_semaphore_is_busy_only_if_its_permits_are_taken_at_the_same_time() -> None:
    first = Stay(9.0, 11.0, 1, "other")
    assert is_true([first, Stay(10.9, 13.0, 1, "third")], capacity=2)
    assert not is_true([first, Stay(11.0, 13.0, 1, "third")], capacity=2)
    assert is_true([first], capacity=2, weight=2)
