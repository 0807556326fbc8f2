"""Measure the ways of waiting on Redis, as `holdfast bench waiting` does, for bench/results/waiting.md."""

from collections.abc import Sequence
from typing import NamedTuple

from holdfast.lab.bench.chart import chart
from holdfast.lab.bench.waiting import STRATEGIES, WaitingRow
from holdfast.lab.bench.waiting import measure as measure_strategies
from holdfast.lab.servers.redis import RedisServer

from ..common import pages, serving, shipped
from ..common.parts import Origin
from ..common.tables import table
from .workloads import MANY, Effort

WAITERS = (1, 8, MANY)
INSIDE_S = 0.001


class Waiting(NamedTuple):
    """The figures of each strategy for each number of waiters."""

    rows: Sequence[WaitingRow]
    effort: Effort


def measure(effort: Effort) -> Waiting:
    with serving(RedisServer) as server:
        rows = measure_strategies(
            server.url, list(STRATEGIES), WAITERS, effort.seconds, INSIDE_S, effort.rounds, lambda _: None
        )
    return Waiting(rows, effort)


def rates(rows: Sequence[WaitingRow]) -> str:
    """Return a table of the rows. `holdfast choose lock` finds its figures by these headings."""
    head = ["waiters", "strategy", "hand-overs/s", "max", "calls per hand-over", "calls/s while waiting"]
    cells = [
        [row.waiters, f"`{row.strategy}`", f"{row.handovers_per_s:,.0f}", f"{row.wait_max_s * 1e3:,.0f} ms",
         f"{row.calls_per_handover:,.1f}", f"{row.waiting_calls_per_s:,.0f}"]
        for row in rows
    ]  # fmt: skip
    return table(head, cells, words=2)


def publish(found: Waiting, origin: Origin) -> None:
    most = rates([row for row in found.rows if row.waiters == MANY])
    rounds = f"Rounds: {found.effort.rounds} of {found.effort.seconds:g} s"
    pages.write("waiting", {"strategies": most, "run": f"{origin}{rounds}.\n"})
    caption = f"Redis: one lock, {INSIDE_S * 1e3:g} ms inside. {rounds}"
    (pages.FOLDER / "waiting.svg").write_text(chart(found.rows, caption))
    shipped.ship("waiting", origin, f"## Measured\n\n{most}")
