"""Durations, times and payloads as short text."""

import time

from ..._util.numbers import duration
from .output import printable


def span(seconds: float) -> str:
    """Return a duration as text, such as ``0.4 s``, ``3 min 12 s`` or ``4 d 3 h``."""
    if seconds < 10:
        return f"{max(seconds, 0.0):.1f} s"
    whole = round(seconds)
    for unit, size, smaller, fraction in (("d", 86_400, "h", 3600), ("h", 3600, "min", 60), ("min", 60, "s", 1)):
        if whole >= size:
            return f"{whole // size} {unit} {whole % size // fraction} {smaller}"
    return f"{whole} s"


def exact(seconds: float) -> str:
    """Format a duration like `span`, but precisely if it is under a minute: ``3 ms``, ``2.07 s``."""
    return duration(seconds) if seconds < 60 else span(seconds)


def clock(at: float, *, date: bool = False, millis: bool = False) -> str:
    """Format a Unix time as a local time such as ``14:05:09``."""
    text = time.strftime("%Y-%m-%d %H:%M:%S" if date else "%H:%M:%S", time.localtime(at))
    return f"{text}.{int(at % 1 * 1000):03}" if millis else text


def short(payload: bytes, most: int = 40) -> str:
    """Return ``payload`` as printable text of at most ``most`` characters."""
    text = printable(payload[: 4 * most].decode(errors="replace"))
    return text if len(text) <= most else text[: most - 1] + "\N{HORIZONTAL ELLIPSIS}"
