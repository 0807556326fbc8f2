"""An aim with its verdict. The benches print these; the manual does not show them."""

from collections.abc import Iterable
from typing import NamedTuple

from .tables import table


class Aim(NamedTuple):
    """What holdfast should reach, and what it did. ``reached`` is None if it was not measured."""

    what: str
    limit: str
    reached: object
    holds: bool

    def cells(self) -> list[object]:
        if self.reached is None:
            return [self.what, self.limit, "–", "**not measured**"]
        return [self.what, self.limit, self.reached, "holds" if self.holds else "**falls short**"]


def section(aims: Iterable[Aim]) -> str:
    """Return the aims as a table with a heading, or "" if there are none."""
    rows = [one.cells() for one in aims]
    return f"## Aims\n\n{table(['', 'aim', 'reached', ''], rows, words=4)}" if rows else ""
