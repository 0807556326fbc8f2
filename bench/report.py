"""Write the tables of `make bench`: the figures of each engine and workload."""

from __future__ import annotations

import statistics
from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import NamedTuple

from .peers import Engine, Peer
from .placement_timing import table
from .workloads import Contests, Figures

COLUMNS = (
    "max ms", "Jain", "commands/hand-over", "CPU µs/hand-over", "server CPU µs/hand-over", "in commands µs/hand-over",
    "acquisitions/s",
)  # fmt: skip
"""The columns of the results table for a contended lock, in order. They follow the column "hand-overs/s", which says
how often the lock passed to another process.
"""


class Found(NamedTuple):
    """All measured results on one kind of server."""

    engine: Engine
    version: str
    peers: list[Peer]
    pairs: Figures
    trips: dict[str, float | None]
    contests: Contests
    server: Mapping[str, Figures] = MappingProxyType({})
    """The microseconds that the server spends on one acquire and release, as ``server[library][measure]``.

    The measure is the server's CPU time or, on Redis, also the time spent inside commands.
    """
    new_names: Sequence[str] = ()
    """The headings and tables of `new_names.section`."""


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


def section(found: Found) -> str:
    """Format ``found``, the lock benchmark's results for one engine, as a section of the Markdown report."""
    parts = [f"## {found.engine.title}\n", f"{found.version}.\n", *found.new_names, *_pairs(found)]
    for (processes, inside_s), rows in found.contests.items():
        if rows:
            parts += [f"### One key, {processes} processes, {inside_s * 1e3:.0f} ms inside\n", _contest(rows)]
    return "\n".join(parts)


def _pairs(found: Found) -> list[str]:
    if not found.pairs:
        return []
    floor = found.engine.floor
    kinds = list(dict.fromkeys(kind for row in found.server.values() for kind in row))
    has_trips = any(found.trips.values())
    rows = [
        [
            name,
            brief(statistics.median(times)),
            brief(ratio(times, found.pairs[floor]).median),
            *([f"{found.trips[name]:.1f}"] if has_trips else []),
            *(_median(found.server.get(name, {}), kind) for kind in kinds),
        ]
        for name, times in found.pairs.items()
    ]
    head = ["", "µs", f"× {floor}", *(["round trips"] if has_trips else []), *kinds]
    return ["### A free lock: acquire + release\n", f"*{floor}*: {found.engine.floor_note}.\n", table(head, rows)]


def _contest(rows: dict[str, Figures]) -> str:
    figures = [figure for figure in COLUMNS if any(figure in row for row in rows.values())]
    cells = [[name, spread(row["hand-overs/s"]), *(_median(row, one) for one in figures)] for name, row in rows.items()]
    return table(["", "hand-overs/s", *figures], cells)


def _median(row: Figures, figure: str) -> str:
    return brief(statistics.median(row[figure])) if figure in row else "–"
