"""Format the results of the server cost benchmark as Markdown tables."""

import statistics
from collections.abc import Mapping

from ..common.tables import table
from ..locks.report import ratio
from .costs import BYTES, OPERATION, TIME, BothWays, Costs


def details(costs: Costs) -> str:
    """Return a table that compares holdfast with hand-written code on one server.

    For each operation, it shows the median cost of both implementations, and the ratio between them.
    """
    head = [""]
    for kind in next(iter(costs.values())):
        head += [f"{kind} by hand", kind, "ratio"]
    rows = [
        [operation, *(cell for both in kinds.values() for cell in (*map(_median, both), _ratio(both)))]
        for operation, kinds in costs.items()
    ]
    return table(head, rows)


def ratios(found: Mapping[str, Costs]) -> str:
    """Return the table of bench/results/servers.md: holdfast's costs on each server, divided by those by hand."""
    rows = [
        [operation, *(", ".join(_ratio(costs[operation][kind]) for kind in (TIME, BYTES)) for costs in found.values())]
        for operation in OPERATION
    ]
    return table(["time, bytes", *found], rows)


def _median(values: list[float]) -> str:
    return f"{statistics.median(values):.1f}"


def _ratio(both: BothWays) -> str:
    return f"{ratio(both.ours, both.by_hand).median:.1f}" if statistics.median(both.by_hand) >= 1 else "–"
