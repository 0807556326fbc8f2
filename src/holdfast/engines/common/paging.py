"""Pages of a listing, for engines that return all names at once."""

from __future__ import annotations

import bisect
from collections.abc import Sequence


def names_after(names: Sequence[str], start: str, most: int) -> tuple[Sequence[str], str]:
    """Return one page of the sorted list ``names``, and the ``start`` for the next page.

    ``start`` is the last name of the previous page. ``most`` is the page size. The returned ``start`` is '' if there
    are no more pages.
    """
    first = bisect.bisect_right(names, start)
    page = names[first : first + most]
    return page, page[-1] if first + most < len(names) else ""
