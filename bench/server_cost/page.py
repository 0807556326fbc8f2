"""Format the results of the server cost benchmark as Markdown tables."""

from __future__ import annotations

import re
import statistics
from collections.abc import Mapping

from ..common import machine
from ..placement_timing import table
from ..report import ratio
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


def updated(page: str, found: Mapping[str, Costs]) -> str:
    """Return ``page``, the text of docs/measured/servers.md, with new results in its table.

    ``found`` maps each server's display name to its measurements. The table shows holdfast's costs divided by
    those of hand-written code.
    """
    rows = [
        [operation, *(", ".join(_ratio(costs[operation][kind]) for kind in (TIME, BYTES)) for costs in found.values())]
        for operation in OPERATION
    ]
    page = re.sub(r"(?m)(^\|.*\n)+", lambda _: table(["time, bytes", *found], rows), page, count=1)
    return re.sub(r"(?m)^Measured on: .*", lambda _: f"Measured on: {machine()}.", page)


def _median(values: list[float]) -> str:
    return f"{statistics.median(values):.1f}"


def _ratio(both: BothWays) -> str:
    return f"{ratio(both.ours, both.by_hand).median:.1f}" if statistics.median(both.by_hand) >= 1 else "–"
