"""Draw served against offered load: one panel for each engine, and one line for each lock."""

import math
from collections.abc import Mapping, Sequence

from holdfast.lab.bench.chart import MARGIN, STYLE
from holdfast.placement.svg import PALETTE, WIDTH, Canvas, text_width

from .outcome import Outcome
from .plan import ARRIVAL_TIMEOUT_S, Row

TITLE = "Served against offered load"
CAPTION = f"Callers served each second by one lock. They arrive at random, and give up after {ARRIVAL_TIMEOUT_S:g} s."
COLUMNS = 4
PANEL_WIDTH = (WIDTH - 2 * MARGIN) / COLUMNS
PANEL_HEIGHT = 225
LABELS = 34
PLOT_WIDTH = PANEL_WIDTH - LABELS - 24
PLOT_HEIGHT = 140
LEGEND_Y = 96
TOP = 152
DASHES = ("none", "7 4", "1 4", "10 4 1 4", "3 4")
"""These tell the lines apart without colour."""


def chart(panels: Mapping[str, Sequence[Row]]) -> str:
    """Return an SVG picture of the rows with arrivals. The keys are the panels' titles."""
    subjects = list(dict.fromkeys(row.spike.load.subject for rows in panels.values() for row in rows))
    canvas = Canvas(TITLE, CAPTION)
    canvas.add(STYLE)
    canvas.text(MARGIN, 44, TITLE, "title")
    canvas.text(MARGIN, 68, CAPTION, "soft")
    _legend(canvas, subjects)
    for index, (title, rows) in enumerate(panels.items()):
        left = MARGIN + LABELS + index % COLUMNS * PANEL_WIDTH
        top = TOP + index // COLUMNS * PANEL_HEIGHT
        canvas.text(left, top - 14, title, "name")
        outcomes = [row.spike for row in rows if row.spike.load.arrivals_per_s]
        _panel(canvas, outcomes, subjects, left=left, bottom=top + PLOT_HEIGHT)
    return canvas.svg(TOP + math.ceil(len(panels) / COLUMNS) * PANEL_HEIGHT - 28)


def _legend(canvas: Canvas, subjects: Sequence[str]) -> None:
    x = float(MARGIN)
    for index, subject in enumerate(subjects):
        label = "holdfast" if subject == "lock" else subject
        _line(canvas, [(x, LEGEND_Y), (x + 30, LEGEND_Y)], index)
        canvas.text(x + 38, LEGEND_Y + 4.5, label, "name")
        x += 66 + text_width(label)


def _panel(canvas: Canvas, outcomes: Sequence[Outcome], subjects: Sequence[str], *, left: float, bottom: float) -> None:
    most_offered = _round_up(max(outcome.load.arrivals_per_s for outcome in outcomes))
    most_served = _round_up(max(outcome.served_per_s for outcome in outcomes))
    for part in (0, 0.5, 1):
        y = bottom - part * PLOT_HEIGHT
        canvas.add(f'<path class="grid" d="M{left:g} {y:g}h{PLOT_WIDTH:g}"/>')
        canvas.text(left - 7, y + 4, f"{part * most_served:,.0f}", "small soft", "end")
        canvas.text(left + part * PLOT_WIDTH, bottom + 17, f"{part * most_offered:,.0f}", "small soft", "middle")
    canvas.text(left + PLOT_WIDTH / 2, bottom + 33, "offered each second", "small soft", "middle")
    x_scale = PLOT_WIDTH / most_offered
    y_scale = PLOT_HEIGHT / most_served
    for index, subject in enumerate(subjects):
        points = sorted(
            (left + outcome.load.arrivals_per_s * x_scale, bottom - outcome.served_per_s * y_scale)
            for outcome in outcomes
            if outcome.load.subject == subject
        )
        if points:
            _line(canvas, points, index)
        for x, y in points:
            canvas.add(f'<circle cx="{x:.1f}" cy="{y:.1f}" r="3.5" fill="{PALETTE[index]}"/>')


def _line(canvas: Canvas, points: Sequence[tuple[float, float]], index: int) -> None:
    way = "L".join(f"{x:.1f} {y:.1f}" for x, y in points)
    stroke = f'stroke="{PALETTE[index]}" stroke-width="{2 if index else 3}" stroke-dasharray="{DASHES[index]}"'
    canvas.add(f'<path class="line" d="M{way}" {stroke}/>')


def _round_up(value: float) -> float:
    """Round up to one significant digit, and to at least 10."""
    value = max(value, 10)
    step = 10 ** math.floor(math.log10(value))
    return math.ceil(value / step) * step
