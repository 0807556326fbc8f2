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
"""The figures that a contest's table has after the hand-overs per second."""


class Found(NamedTuple):
    """All measured results on one kind of server."""

    engine: Engine
    version: str
    peers: list[Peer]
    pairs: Figures
    trips: dict[str, float | None]
    contests: Contests
    server: Mapping[str, Figures] = MappingProxyType({})
    """For each lock, how many microseconds of the server's time it costs to acquire and release it, by kind."""


class Spread(NamedTuple):
    """The median of all rounds, with the smallest and the greatest value."""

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
    """Return the ratios of the values that were measured in the same round."""
    return spread([one / other if other else float("inf") for one, other in zip(values, base, strict=False)])


def brief(value: float) -> str:
    """Return a number with three significant digits."""
    if value == float("inf"):
        return "∞"
    if value >= 100:
        return f"{value:,.0f}"
    return f"{value:.1f}" if value >= 10 else f"{value:.2f}"


def section(found: Found) -> str:
    """Return the part of the results page about one kind of server."""
    parts = [f"## {found.engine.title}\n", f"{found.version}.\n", *_pairs(found)]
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
