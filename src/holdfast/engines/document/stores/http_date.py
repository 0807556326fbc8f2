"""Reads a server's time from the ``Date`` header of its reply."""

from __future__ import annotations

from email.utils import mktime_tz, parsedate_tz


def seconds_of(date: str | None) -> float | None:
    """Return the seconds since 1970, or None if the header is missing or no date."""
    try:
        parts = parsedate_tz(date or "")
        return None if parts is None else float(mktime_tz(parts))
    except (ValueError, OverflowError):
        return None
