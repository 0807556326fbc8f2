"""Draw the costs of waiting: one panel for each measure, and one line for each strategy, by the number of waiters."""

import math
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from ..._util.numbers import duration, number, percent
from ...placement.svg import PALETTE, WIDTH, Canvas, text_width, wrapped
from .waiting import WaitingRow

COLUMNS = 3
MARGIN = 40
GAP = 26
LABELS = 46
"""The width, in pixels, reserved for the labels on the y axis of each plot in the chart."""
PLOT_WIDTH = (WIDTH - 2 * MARGIN - (COLUMNS - 1) * GAP) / COLUMNS - LABELS
PLOT_HEIGHT = 150
PANEL_HEIGHT = 248
HEAD = 46
STYLE = """\
<style>
.grid { stroke: #d8dee4; stroke-width: 1 }
.line { fill: none; stroke-linejoin: round; stroke-linecap: round }
.name { font-weight: 600 }
@media (prefers-color-scheme: dark) { .grid { stroke: #2d333b } }
</style>"""

_BLUE, _ORANGE, _GREEN, _PINK, _, _RED, _ = PALETTE[:7]
PAINTS = {"Spin": _RED, "Poll": _PINK, "Backoff": _ORANGE, "Adaptive": _GREEN, "Queue": _BLUE}
type Point = tuple[float, float]
SHAPES: dict[str, list[Point]] = {
    "Spin": [(-4, -4), (4, -4), (4, 4), (-4, 4)],
    "Poll": [(0, -5.5), (5.5, 0), (0, 5.5), (-5.5, 0)],
    "Backoff": [(0, -5), (5, 4), (-5, 4)],
    "Adaptive": [(0, 5), (5, -4), (-5, -4)],
}
"""The marker shape that the chart draws for each lock waiting strategy, as a polygon's corners
relative to the data point.

Strategies that are not listed get a circle. The shapes let readers tell the lines apart without colour.
"""


@dataclass(frozen=True, slots=True)
class Measure:
    """A metric of the lock benchmark, such as the longest wait. The chart of the benchmark's results has
    one panel for each metric.
    """

    title: str
    better: str
    value: Callable[[WaitingRow], float]
    shown: Callable[[float], str]
    # True gives this metric a linear y-axis from 0 to 1, which suits a score such as fairness. The default is a
    # logarithmic y-axis.
    linear: bool = False


MEASURES = (
    Measure("Hand-overs a second", "more is better", lambda row: row.handovers_per_s, number),
    Measure("Median wait", "a process's own re-taking counts, too", lambda row: row.wait_p50_s, duration),
    Measure("Wait of the slowest 1 %", "less is better", lambda row: row.wait_p99_s, duration),
    Measure("Longest wait", "less is better", lambda row: row.wait_max_s, duration),
    Measure("Fairness (Jain's index)", "1: all get the same", lambda row: row.jain, number, linear=True),
    Measure("Calls per hand-over", "less is better", lambda row: row.calls_per_handover, number),
    Measure("Clients' CPU per hand-over", "less is better", lambda row: row.cpu_per_handover_s, duration),
    Measure("CPU of all who only wait", "% of one core, less is better", lambda row: row.waiting_cpu_share, percent),
    Measure("Calls of all who only wait", "a second, less is better", lambda row: row.waiting_calls_per_s, number),
)


def chart(rows: Sequence[WaitingRow], caption: str) -> str:
    """Return an SVG chart that compares strategies for waiting for a lock, with a panel for each measured value.

    The picture uses no other files, and suits light and dark pages.
    """
    strategies = list(dict.fromkeys(row.strategy for row in rows))
    canvas = Canvas("What waiting costs", caption)
    canvas.add(STYLE)
    canvas.text(MARGIN, 44, "What waiting costs", "title")
    lines = wrapped(caption, WIDTH - 2 * MARGIN)
    for index, line in enumerate(lines):
        canvas.text(MARGIN, 68 + 18 * index, line, "soft")
    top = 68 + 18 * len(lines) + 12
    _legend(canvas, strategies, top)
    top += 40
    for index, measure in enumerate(MEASURES):
        left = MARGIN + index % COLUMNS * (LABELS + PLOT_WIDTH + GAP)
        _Panel(canvas, measure, rows, left, top + index // COLUMNS * PANEL_HEIGHT).draw(strategies)
    return canvas.svg(top + -(-len(MEASURES) // COLUMNS) * PANEL_HEIGHT + 6)


def _legend(canvas: Canvas, strategies: Sequence[str], y: float) -> None:
    x = float(MARGIN)
    for strategy in strategies:
        _path(canvas, [(x, y), (x + 30, y)], strategy)
        _draw_point(canvas, (x + 15, y), strategy, "")
        canvas.text(x + 38, y + 4.5, strategy, "name")
        x += 38 + text_width(strategy) + 28


class _Panel:
    """A panel of a chart, which shows how one measured value grows with the number of waiting processes."""

    def __init__(self, canvas: Canvas, measure: Measure, rows: Sequence[WaitingRow], left: float, top: float) -> None:
        self.canvas = canvas
        self.measure = measure
        self.rows = rows
        self.left = left + LABELS
        self.right = left + LABELS + PLOT_WIDTH
        self.top = top + HEAD
        self.bottom = top + HEAD + PLOT_HEIGHT
        self.waiters = sorted({row.waiters for row in rows})
        self.ticks = [0.0, 0.25, 0.5, 0.75, 1.0] if measure.linear else decades(map(measure.value, rows))

    def draw(self, strategies: Sequence[str]) -> None:
        """Draw one panel of a lock benchmark's chart. Each waiting strategy gets a line that plots a measured value
        against the number of waiters.
        """
        canvas = self.canvas
        measure = self.measure
        canvas.text(self.left, self.top - 27, measure.title, "name")
        canvas.text(self.left, self.top - 12, measure.better, "small soft")
        for tick in self.ticks:
            y = self.y(tick)
            canvas.add(f'<path class="grid" d="M{self.left:.6g} {y:.6g}H{self.right:.6g}"/>')
            canvas.text(self.left - 7, y + 4, measure.shown(tick) if tick else "0", "small soft", "end")
        for waiters in self.waiters:
            canvas.text(self.x(waiters), self.bottom + 17, str(waiters), "small soft", "middle")
        canvas.text((self.left + self.right) / 2, self.bottom + 32, "waiters", "small soft", "middle")
        for strategy in sorted(strategies, key="Queue".__ne__):
            # Draw the strategy "Queue" first. Its line is the thickest, and must not cover the other lines.
            rows = sorted((row for row in self.rows if row.strategy == strategy), key=lambda row: row.waiters)
            points = [(self.x(row.waiters), self.y(measure.value(row))) for row in rows]
            _path(canvas, points, strategy)
            for row, point in zip(rows, points, strict=True):
                label = f"{strategy}, {row.waiters} waiting: {measure.shown(measure.value(row))}"
                _draw_point(canvas, point, strategy, label)

    def x(self, waiters: int) -> float:
        """Return the x coordinate in this chart at which to plot the result for ``waiters`` waiting
        processes. The axis is logarithmic.
        """
        least = math.log(self.waiters[0])
        most = math.log(self.waiters[-1])
        part = (math.log(waiters) - least) / (most - least) if most > least else 0.5
        return self.left + 10 + part * (self.right - self.left - 20)

    def y(self, value: float) -> float:
        """Return the y coordinate for a measured value."""
        last = len(self.ticks) - 1
        if value <= self.ticks[0]:
            part = 0.0
        elif self.measure.linear:
            part = value
        else:
            index = next((index for index, tick in enumerate(self.ticks[1:], 1) if tick >= value), last)
            low = self.ticks[index - 1]
            high = self.ticks[index]
            # A logarithmic scale cannot show 0. If the lower tick is 0, treat it as a tenth of the upper tick.
            low = low or high / 10
            part = (index - 1 + max(0.0, math.log(value / low) / math.log(high / low))) / last
        return self.bottom - part * PLOT_HEIGHT


def decades(values: Iterable[float]) -> list[float]:
    """Return the ticks of a logarithmic axis for ``values``, as powers of ten.

    If the values include 0, an extra tick for 0 comes first.
    """
    found = sorted(values)
    above = [value for value in found if value > 0]
    least, most = (above[0], above[-1]) if above else (1.0, 1.0)
    low = math.floor(math.log10(least) + 1e-9)
    high = math.ceil(math.log10(most) - 1e-9)
    step = -(-(high - low) // 6) or 1
    ticks = [10.0**power for power in range(low, max(high, low + 1) + step, step)]
    return [0.0, *ticks] if found[0] <= 0 else ticks


def _path(canvas: Canvas, points: Sequence[Point], strategy: str) -> None:
    way = "L".join(f"{x:.5g} {y:.5g}" for x, y in points)
    width = 3 if strategy == "Queue" else 1.8
    canvas.add(f'<path class="line" d="M{way}" stroke="{PAINTS[strategy]}" stroke-width="{width}"/>')


def _draw_point(canvas: Canvas, point: Point, strategy: str, label: str) -> None:
    """Draw one data point of a benchmark chart, in the shape and colour used for the waiting strategy
    ``strategy``. ``label`` is its tooltip.
    """
    x, y = point
    shape = SHAPES.get(strategy)
    hover = f"<title>{label}</title>" if label else ""
    if shape is None:
        canvas.add(f'<circle cx="{x:.5g}" cy="{y:.5g}" r="4.5" fill="{PAINTS[strategy]}">{hover}</circle>')
    else:
        way = "L".join(f"{x + dx:.5g} {y + dy:.5g}" for dx, dy in shape)
        canvas.add(f'<path d="M{way}Z" fill="{PAINTS[strategy]}">{hover}</path>')
