"""Pages of a listing, for engines that have their names in order."""

import bisect
from collections.abc import Sequence

from ...model import MARK

BEFORE_MARKS = f"{MARK}:"
AFTER_MARKS = f"{MARK};"
"""The addresses of all marks sort between these two texts, since a semicolon follows the colon in ASCII."""


def names_after(names: Sequence[str], start: str, most: int) -> tuple[Sequence[str], str]:
    """Return up to ``most`` of the sorted ``names`` after ``start``, and the next ``start``, or '' at the end."""
    first = bisect.bisect_right(names, start)
    page = names[first : first + most]
    return page, page[-1] if first + most < len(names) else ""


def span_without_marks(start: str) -> tuple[str, str]:
    """Return the start and the end of the next addresses that are no marks. An empty end stands for the last address.

    A page that reaches another end has `AFTER_MARKS` as its ``next``.
    """
    if start < BEFORE_MARKS:
        return start, BEFORE_MARKS
    return max(start, AFTER_MARKS), ""
