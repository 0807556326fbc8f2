"""How the command reads options that many verbs share."""

import math

import click
import pytest

from holdfast._commands.cli.parameters import DURATION, DurationType, as_duration


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("90", 90), ("0", 0), ("1.5", 1.5), (".5", 0.5), ("1e3", 1000), ("inf", math.inf), (10.0, 10), ("90s", 90),
     ("500ms", 0.5), ("1.5m", 90), ("5m", 300), ("2h", 7200), ("1d", 86400), ("1h30m", 5400), (" 5m ", 300)],
)  # fmt: skip
def test_a_duration_is_in_seconds_or_names_its_unit(text: str, seconds: float) -> None:
    assert DURATION.convert(text, None, None) == pytest.approx(seconds)


@pytest.mark.parametrize("text", ["nan", "-1", "-5m", "5 minutes", "5M", "5x", "1,5m", "m", "", "soon", "-inf", "1h30"])
def test_another_text_is_refused_with_examples_of_durations(text: str) -> None:
    with pytest.raises(click.BadParameter) as refused:
        DURATION.convert(text, None, None)
    assert refused.value.message == (
        f"{text!r} is not a duration; give a number of seconds, or a number with a unit, such as 500ms, 90s, 1.5m, "
        "2h or 1d"
    )


@pytest.mark.parametrize(("text", "says"), [("50ms", "the shortest duration is 100ms"), ("0", "more than 0"),
                                            ("2h", "the longest duration is 1h"), ("inf", "1h")])  # fmt: skip
def test_a_duration_out_of_range_is_refused_with_the_limit(text: str, says: str) -> None:
    with pytest.raises(click.BadParameter, match=says):
        DurationType(0.1, 3600, above_zero=True).convert(text, None, None)


@pytest.mark.parametrize("text", ["500ms", "1s", "90s", "1.5s", "10m", "1h", "36h", "2d"])
def test_a_limit_is_written_like_an_option(text: str) -> None:
    assert as_duration(DURATION.convert(text, None, None)) == text
