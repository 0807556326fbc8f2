"""Ctrl-C, a signal handler or a cancellation may come anywhere in the hand-over of a claim."""

from collections.abc import Callable

import pytest

from simulator.one_process.finder import Finder
from simulator.one_process.hand_overs import SCENES, Scene, sweep
from simulator.one_process.plan import Check
from simulator.one_process.story import tell
from tests.one_process import planted

BUGS = [
    (planted.heir_keeps_the_token, Scene("admitted", "giver", "ctrl-c"), Check.TOKENS),
    (planted.heir_owes_no_leave, Scene("admitted", "heir", "cancel"), Check.SERVED),
    (planted.inherited_place_is_abandoned, Scene("waiting", "giver", "cancel"), Check.SERVED),
    (planted.sticky_uses_share_a_token, Scene("sticky", "giver", "ctrl-c"), Check.TOKENS),
]


@pytest.mark.parametrize("stride", [pytest.param(60, id="some"), pytest.param(1, id="all", marks=pytest.mark.slow)])
@pytest.mark.parametrize("scene", SCENES, ids=str)
@pytest.mark.timeout(600)
def test_a_disturbed_hand_over_keeps_the_promises(finder: Finder, scene: Scene, stride: int) -> None:
    for plan, outcome in sweep(finder, scene, stride=stride):
        if outcome.broken is not None:
            pytest.fail(tell(plan, outcome), pytrace=False)


@pytest.mark.parametrize(("bug", "scene", "check"), BUGS, ids=[f"{bug.__name__}-{scene}" for bug, scene, _ in BUGS])
def test_a_planted_bug_of_the_hand_over_is_found(
    finder: Finder, bug: Callable[[], None], scene: Scene, check: Check
) -> None:
    assert any(outcome.broken is check for _, outcome in sweep(finder, scene, prepare=bug))
