"""Reads the headers ``Date`` and ``Retry-After``."""

from email.utils import mktime_tz, parsedate_tz

from ...._util.clock import wall

LONGEST_PAUSE_S = 30.0
"""A longer ``Retry-After`` is cut to this."""


def seconds_of(date: str | None) -> float | None:
    """Return the seconds since 1970, or None if the header is missing or no date."""
    try:
        parts = parsedate_tz(date or "")
        return None if parts is None else float(mktime_tz(parts))
    except ValueError, OverflowError:
        return None


def pause_of(retry_after: str, date: str | None) -> float:
    """Return the seconds that ``Retry-After`` asks for, as a number or a date, or 0."""
    asked = retry_after.strip()
    if asked.isascii() and asked.isdigit():
        return min(float(asked), LONGEST_PAUSE_S)
    return max(0.0, min((seconds_of(asked) or 0.0) - (seconds_of(date) or wall()), LONGEST_PAUSE_S))
