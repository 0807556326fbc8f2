"""The one formula for a pause that grows."""

import pytest

from holdfast._util.pauses import AROUND, FULL, SHORTER, GrowingPause, Jitter


def test_a_pause_grows_by_its_factor_up_to_the_longest() -> None:
    assert [GrowingPause(1, 5).plain_s(steps) for steps in range(5)] == [1, 2, 4, 5, 5]
    assert [GrowingPause(4, 10, factor=1.5).plain_s(steps) for steps in range(4)] == [4, 6, 9, 10]


def test_a_pause_does_not_overflow_after_very_many_failures() -> None:
    assert GrowingPause(0.01, 2).plain_s(10**6) == 2


@pytest.mark.parametrize(("jitter", "pauses_s"), [(SHORTER, [2, 3, 4]), (AROUND, [2, 4, 6]), (FULL, [0, 2, 4])])
def test_jitter_spreads_even_the_longest_pause(jitter: Jitter, pauses_s: list[float]) -> None:
    pause = GrowingPause(1, 4, jitter=jitter)
    assert [pause.jittered_s(9, random) for random in (0, 0.5, 1)] == pauses_s
