"""Callers of ``batched`` may time out, be interrupted or stall anywhere while a batch takes their items."""

from collections.abc import Callable

import pytest

from simulator.one_process.batches import SCENES, Scene, sweep
from simulator.one_process.finder import Finder
from simulator.one_process.plan import Check
from simulator.one_process.story import tell
from tests.one_process import planted

BUGS = [
    (planted.taken_item_times_out, Scene("follower", "hasty", "stall"), Check.REFUSED),
    (planted.taken_item_leads_too, Scene("follower", "patient", "cancel"), Check.ONCE),
    (planted.results_are_paired_in_reverse, Scene("leader", "patient", "stall"), Check.OWN_RESULT),
    (planted.batch_answers_before_its_release, Scene("leader", "patient", "stall"), Check.RELEASED),
    (planted.interrupted_leader_releases_under_its_batch, Scene("leader", "patient", "cancel"), Check.OWN_RELEASE),
]


@pytest.mark.parametrize("stride", [pytest.param(90, id="some"), pytest.param(1, id="all", marks=pytest.mark.slow)])
@pytest.mark.parametrize("scene", SCENES, ids=str)
@pytest.mark.timeout(600)
def test_a_disturbed_caller_breaks_no_promise(finder: Finder, scene: Scene, stride: int) -> None:
    for plan, outcome in sweep(finder, scene, stride=1 if scene.kind == "cancel" else stride):
        if outcome.broken is not None:
            pytest.fail(tell(plan, outcome), pytrace=False)


@pytest.mark.parametrize(("bug", "scene", "check"), BUGS, ids=[bug.__name__ for bug, _, _ in BUGS])
def test_a_planted_bug_of_batches_is_found(finder: Finder, bug: Callable[[], None], scene: Scene, check: Check) -> None:
    assert any(outcome.broken is check for _, outcome in sweep(finder, scene, prepare=bug))
