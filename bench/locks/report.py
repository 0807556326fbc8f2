"""The full tables that `python -m bench locks` prints for each engine."""

import statistics
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from ..common.tables import table
from ..peers import engine
from .workloads import Contests, Effort, Figures

COLUMNS = (
    "max ms", "Jain", "commands/hand-over", "CPU µs/hand-over", "server CPU µs/hand-over", "in commands µs/hand-over",
    "acquisitions/s",
)  # fmt: skip
"""The columns of a contest's table that follow "hand-overs/s"."""


class Found(NamedTuple):
    """All results on one engine."""

    name: str
    version: str
    effort: Effort
    pairs: Figures
    trips: dict[str, float | None]
    contests: Contests
    server: Mapping[str, Figures]
    """The server's microseconds for one acquire and release, as ``server[lock][figure]``."""
    new_names: Mapping[int, Mapping[str, Figures]]
    """The figures of locks whose names are used once, as ``new_names[tasks][lock][figure]``. The yardstick is first."""
    left_out: Sequence[str] = ()
    """Which locks are not installed or failed, and why."""


class Spread(NamedTuple):
    """A summary of repeated measurements of one quantity: their median, minimum and maximum."""

    median: float
    least: float
    most: float

    def __str__(self) -> str:
        if brief(self.least) == brief(self.most):
            return brief(self.median)
        return f"{brief(self.median)} ({brief(self.least)} … {brief(self.most)})"


def spread(values: Sequence[float]) -> Spread:
    """Return the median, the smallest and the greatest of some values."""
    return Spread(statistics.median(values), min(values), max(values))


def ratio(values: Sequence[float], base: Sequence[float]) -> Spread:
    """Divide each of ``values`` by the number at the same position in ``base``. Return the median, minimum
    and maximum of those ratios.
    """
    return spread([one / other if other else float("inf") for one, other in zip(values, base, strict=False)])


def brief(value: float) -> str:
    """Format ``value`` as text with about three significant digits, or as a whole number if it is 100 or more."""
    if value == float("inf"):
        return "∞"
    if value >= 100:
        return f"{value:,.0f}"
    return f"{value:.1f}" if value >= 10 else f"{value:.2f}"


def median(row: Figures, figure: str) -> str:
    """Return the cell for a figure of ``row``: its median, or a dash if it was not measured."""
    return brief(statistics.median(row[figure])) if figure in row else "–"


def contest_title(processes: int, inside_s: float) -> str:
    return f"One key, {processes} processes, {inside_s * 1e3:.0f} ms inside"


def section(found: Found) -> str:
    """Return all tables of an engine."""
    parts = [f"## {engine(found.name).title}\n", f"{found.version}.\n"]
    for tasks, rows in found.new_names.items():
        if rows:  # an engine without a peer for asyncio is not measured in many tasks
            figures = list(next(iter(rows.values())))
            parts += [f"### A new name for each lock, {tasks} at a time\n", _rows(rows, figures)]
    parts += _pairs(found)
    for contest, rows in found.contests.items():
        if rows:
            figures = [figure for figure in COLUMNS if any(figure in row for row in rows.values())]
            parts += [f"### {contest_title(*contest)}\n", _rows(rows, ["hand-overs/s", *figures])]
    return "\n".join([*parts, *(f"Left out on {line}\n" for line in found.left_out)])


def _pairs(found: Found) -> list[str]:
    if not found.pairs:
        return []
    of = engine(found.name)
    floor = of.floor
    kinds = list(dict.fromkeys(kind for row in found.server.values() for kind in row))
    has_trips = any(found.trips.values())
    rows = [
        [
            name,
            brief(statistics.median(times)),
            brief(ratio(times, found.pairs[floor]).median),
            *([f"{found.trips[name]:.1f}"] if has_trips else []),
            *(median(found.server.get(name, {}), kind) for kind in kinds),
        ]
        for name, times in found.pairs.items()
    ]
    head = ["", "µs", f"× {floor}", *(["round trips"] if has_trips else []), *kinds]
    return ["### A free lock: acquire + release\n", f"*{floor}*: {of.floor_note}.\n", table(head, rows)]


def _rows(rows: Mapping[str, Figures], figures: Sequence[str]) -> str:
    """Return a table of medians, with the range of the first figure."""
    first, *others = figures
    cells = [[name, spread(row[first]), *(median(row, one) for one in others)] for name, row in rows.items()]
    return table(["", *figures], cells)
