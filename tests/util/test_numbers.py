"""Short texts for numbers and durations."""

from holdfast._util.numbers import duration, number


def test_a_value_that_is_rounded_up_to_a_thousand_gets_the_next_unit() -> None:
    assert [number(value) for value in (999.4, 999.7, 999_999, 2.5e9)] == ["999", "1k", "1M", "2.5G"]
    assert [duration(value) for value in (0.0009996, 0.9994, 0.9996, 999.7)] == ["1 ms", "999 ms", "1 s", "1,000 s"]
