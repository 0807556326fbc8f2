"""The simulator reaches the usual steps of a free lock, and each lists its claim as `_update_lists` would."""

from collections import Counter
from typing import Any

import pytest

from holdfast.core.claim_state import ClaimState
from holdfast.core.renewal.registry import ClaimRegistry
from tests.simulator.test_planted_step_bugs import found

CALLERS = {
    "sent_first": "list_first_enter",
    "acquired_at_once": "hold_at_once",
    "released_in_time": "begin_release",
    "left_as_asked": "confirm_release",
}


def listing(registry: ClaimRegistry, claim_state: ClaimState) -> object:
    return (
        dict(registry.claim_states),
        dict(registry.unreleased),
        dict(registry._renewer.to_schedule),
        claim_state.pinned_session,
    )


@pytest.mark.parametrize("step", CALLERS)
def test_seeds_take_a_usual_step_and_it_leaves_nothing_to_list(step: str, monkeypatch: pytest.MonkeyPatch) -> None:
    real_step = getattr(ClaimState, step)
    real_caller = getattr(ClaimRegistry, CALLERS[step])
    outcomes: Counter[object] = Counter()

    def counted(*arguments: Any) -> object:
        result = real_step(*arguments)
        outcomes["taken"] += bool(result)
        return result

    def compared(registry: ClaimRegistry, claim_state: ClaimState, *arguments: Any, **options: Any) -> object:
        taken_before = outcomes["taken"]
        result = real_caller(registry, claim_state, *arguments, **options)
        if outcomes["taken"] > taken_before:
            listed = listing(registry, claim_state)
            registry._update_lists(claim_state)
            outcomes["listed otherwise"] += listing(registry, claim_state) != listed
        return result

    monkeypatch.setattr(ClaimState, step, counted)
    monkeypatch.setattr(ClaimRegistry, CALLERS[step], compared)
    assert not any(found("lock", seed) for seed in range(1, 9))
    assert outcomes["taken"] > 0
    assert outcomes["listed otherwise"] == 0
