"""Pages of a listing, for engines that return all names at once."""

from __future__ import annotations

import bisect
from collections.abc import Sequence


def names_after(names: Sequence[str], start: str, most: int) -> tuple[Sequence[str], str]:
    """Return up to ``most`` of the sorted ``names`` after ``start``, and the next ``start``, or '' at the end."""
    first = bisect.bisect_right(names, start)
    page = names[first : first + most]
    return page, page[-1] if first + most < len(names) else ""
