"""The workload `rush` finds the bugs of lobbies, places and shared answers. Without the bug, the seed passes."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from holdfast.core.crowds import lobby
from holdfast.core.crowds.guest_list import GuestList
from holdfast.core.crowds.places import Place
from holdfast.core.crowds.shared_answers import SharedAnswers
from holdfast.core.crowds.usher import Usher
from simulator.protocols import plan_of
from simulator.simulation import run
from tests.support.planting import rewrite

Plant = Callable[[pytest.MonkeyPatch], None]


def a_place_serves_any_payload(patch: pytest.MonkeyPatch) -> None:
    rewrite(patch, lobby, "shape_of", "claim.payload", "b''")


def the_newest_guest_is_served_first(patch: pytest.MonkeyPatch) -> None:
    rewrite(patch, GuestList, "oldest", "iter(", "reversed(")


def a_place_is_offered_before_its_admission(patch: pytest.MonkeyPatch) -> None:
    rewrite(patch, Place, "note_answer", "status.state is STATE_ADMITTED", "True")


def guests_get_no_places(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Usher, "_add_places", lambda self: None)


def a_shared_refusal_admits(patch: pytest.MonkeyPatch) -> None:
    admission = "return answer.value._replace(state=type(answer.value.state).ADMITTED)"
    rewrite(patch, SharedAnswers, "_ask_in_turn", "return answer.value", admission)


def the_usher_has_an_internal_error(patch: pytest.MonkeyPatch) -> None:
    patch.delattr(Usher, "_add_places")


def failed_checks(seed: int) -> set[str]:
    verdicts = run(plan_of("rush", seed)).verdicts
    return {f"{verdict.name}: {violation.kind}" for verdict in verdicts for violation in verdict.violations}


@pytest.mark.parametrize(
    ("plant", "check"),
    [
        (a_place_serves_any_payload, "promises: each acquisition has its own options"),
        (the_newest_guest_is_served_first, "order within: overtaken"),
        (a_place_is_offered_before_its_admission, "admission: "),
        (guests_get_no_places, "agreement: waits for a free lock"),
        (a_shared_refusal_admits, "agreement: ended lease"),
        (the_usher_has_an_internal_error, "run: crash"),
    ],
)
def test_a_planted_bug_is_found(plant: Plant, check: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def shows_bug(seed: int) -> bool:
        return any(failed.startswith(check) for failed in failed_checks(seed))

    with monkeypatch.context() as patch:
        plant(patch)
        seed = next(filter(shows_bug, range(1, 60)), None)
    assert seed is not None
    assert failed_checks(seed) == set()
