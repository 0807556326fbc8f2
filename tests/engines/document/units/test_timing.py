"""What a client concludes from its readings of the backend's clock."""

import pytest

from holdfast.engines.document.timing import DRIFT_SHARE, EXACT, JUMP_S, REFRESH_S, ROUGH, SKEW_S, Reading, Timing
from tests.support.document_rig import DATE, START, Rig, near


def start(clock: str | None) -> tuple[Rig, Timing]:
    """Return a client whose reading has taken a second."""
    rig = Rig(clock)
    rig.takes_s[clock or EXACT] = 1
    times = Timing(rig.clock, rig.environment.wall, "machine")
    assert times.is_stale
    rig.run(times.read(rig.ask))
    return rig, times


@pytest.mark.parametrize(("clock", "skew_s"), [(EXACT, 0), (ROUGH, SKEW_S)])
def test_a_reading_spans_its_request_and_allows_for_drift(clock: str, skew_s: float) -> None:
    rig, times = start(clock)
    assert times.reading() == Reading(clock, rig.now + DATE, START, rig.now, skew_s)
    assert times.reading().earliest(START + 100) == START + DATE + 100
    assert times.reading().latest(START + 100) == near(START + DATE + 101 + 100 * DRIFT_SHARE)
    assert times.is_exact == (clock == EXACT)


@pytest.mark.parametrize("clock", [EXACT, ROUGH])
def test_the_first_reading_settles_which_clock_is_asked(clock: str) -> None:
    rig, times = start(clock)
    rig.on(clock, None)
    for _ in range(2):
        rig.run(times.read(rig.ask))
        assert rig.labels == [clock]


@pytest.mark.parametrize(
    ("clock", "age_s", "jump_s", "is_stale"),
    [
        (EXACT, REFRESH_S - 0.5, JUMP_S, False),
        (EXACT, REFRESH_S, 0, True),
        (ROUGH, 1, 3, True),
        (EXACT, 1, -3, True),
        (None, 99, 99, False),
    ],
)
def test_a_reading_is_repeated_when_it_is_old_or_the_wall_clock_jumps(
    clock: str | None, age_s: float, jump_s: float, is_stale: bool
) -> None:
    rig, times = start(clock)
    rig.now = START + age_s
    rig.wall_shift_s += jump_s
    assert times.is_stale == is_stale


def test_a_suspension_during_a_reading_outdates_it() -> None:
    rig, times = start(EXACT)
    rig.on(EXACT, rig.then(lambda: setattr(rig, "wall_shift_s", DATE + 60)))
    rig.run(times.read(rig.ask))
    assert times.is_stale


def test_two_readings_in_one_tick_leave_the_second() -> None:
    rig, times = start(EXACT)
    for told in (500.0, 100.0):
        rig.on(EXACT, told)
        rig.run(times.read(rig.ask))
    assert times.reading() == Reading(EXACT, 100, rig.now, rig.now)


@pytest.mark.parametrize(
    ("clock", "wall_s", "token_s", "date_s"),
    [(EXACT, 50, 1.01, 0), (ROUGH, 50, 50, 50), (ROUGH, -50, 0, -50), (None, -50, -50, -50)],
)
def test_a_wrong_wall_clock_counts_only_where_the_backend_knows_no_better(
    clock: str | None, wall_s: float, token_s: float, date_s: float
) -> None:
    rig, times = start(clock)
    rig.wall_shift_s += wall_s
    assert times.moment().token_us / 1e6 == near(rig.now + DATE + token_s)
    assert times.shift_s() == DATE + date_s


@pytest.mark.parametrize(
    ("steps", "lag_s"), [([-5], 0), ([-5.25], 5.25), ([-30, -10], 40), ([-30, 5], 30), ([-30, 10], 20), ([-30, 40], 0)]
)
def test_the_lag_sums_the_steps_that_drift_and_delay_cannot_explain(steps: list[float], lag_s: float) -> None:
    rig, times = start(ROUGH)
    for step_s in steps:
        rig.now += 98  # so 5 s are explained: JUMP_S, two requests of a second, and a second of drift
        rig.server_shift_s += step_s
        rig.run(times.read(rig.ask))
    assert times.reading().lag_s == lag_s
