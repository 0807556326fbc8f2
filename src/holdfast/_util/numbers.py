"""Percentiles of measured values, and short texts for numbers and durations."""

from collections.abc import Sequence


def percentile(values: Sequence[float], share: float) -> float:
    """Return a percentile of ``values``, such as the median for a ``share`` of 0.5. Return 0 if there are no values."""
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, int(share * len(ordered)))] if ordered else 0.0


def number(value: float) -> str:
    """Return a number as a short text with at most three significant digits, such as ``1.23k`` for 1234."""
    for limit, suffix in ((1e9, "G"), (1e6, "M"), (1e3, "k")):
        if _rounded(value) >= limit:
            return f"{_rounded(value) / limit:g}{suffix}"
    return f"{value:.3g}"


def duration(seconds: float) -> str:
    """Return a duration as a short text, such as ``300 µs``, ``1.25 ms`` or ``90 s``."""
    if seconds == 0:
        return "0 s"
    if _rounded(seconds) >= 1000:
        return f"{seconds:,.0f} s"
    for unit, name in ((1.0, "s"), (1e-3, "ms")):
        if _rounded(seconds) >= unit:
            return f"{seconds / unit:.3g} {name}"
    return f"{seconds / 1e-6:.3g} µs"


def percent(share: float) -> str:
    """Return a share as a text in percent, such as ``38 %`` for 0.38."""
    return f"{share * 100:,.0f} %" if share >= 1 else f"{share * 100:.3g} %"


def count(number: int, what: str, plural: str = "") -> str:
    """Return a number of things as a text, such as ``1 lock`` or ``2,000 locks``."""
    return f"{number:,} {what if number == 1 else plural or what + 's'}"


def _rounded(value: float) -> float:
    """Round to three significant digits before a unit is chosen, or 999.7 would be printed as 1e+03."""
    return float(f"{value:.3g}")
