"""A program has to be told that its lease has ended."""

import pytest

from holdfast.lab.checkers import agreement
from tests.support.histories import story


@pytest.mark.parametrize(
    ("before", "late_s"),
    [
        ("1 n fault cut", 4),
        ("1 b paused\n9 b resumed", 4),
        ("1 a paused\n2 a resumed", 4),
        ("1 a paused\n2 a killed", 4),
        ("6 a paused\n6.5 a stalled until=8\n7 a resumed", 2),
        ("4 a stalled until=8.75", 0.25),
        ("4 a paused", 0),
    ],
)
def test_only_its_own_standstills_excuse_a_program_that_is_told_late(before: str, late_s: float) -> None:
    verdict = agreement.check(story(f"{before}\n9 a told key=k since=5 by=on_revoked"))
    assert verdict.facts["longest_untold_s"] == late_s
    assert verdict.counts == ({"told late": 1} if late_s > 0.5 else {})


def test_a_history_may_state_its_bound() -> None:
    told = "5.1 a told key=k since=5 by=on_lost"
    assert agreement.check(story(told)).ok
    assert not agreement.check(story(told, tell_s=0.01)).ok
