"""Draw the report's pictures as inline SVG. Their colours come from the page's style, for light and dark screens."""

import math
from collections.abc import Callable, Iterable, Sequence
from html import escape

from ..._util.numbers import duration, number
from ...placement.svg import fitted
from .figures import WINDOW_S, FaultSpan, HeldSpan, Moment, ReportFigures, WaitSpan

WIDTH = 1080
LEFT = 116
RIGHT = 12
PLOT = WIDTH - LEFT - RIGHT
MOST_WINDOWS = 6000
"""The most time intervals to draw in the chart of successful and failed operations. For a longer test,
neighbouring intervals are merged.
"""
BINS = [10 ** (power / 4) for power in range(-20, 13)]
"""The upper limits of a histogram's bins, from 10 µs to 1,000 s."""
MOST_ROWS = 12

type _Span = FaultSpan | HeldSpan | WaitSpan


def svg(height: float, label: str, parts: Iterable[str]) -> str:
    """Wrap the SVG elements ``parts`` in an ``<svg>`` tag of the given height, with ``label`` as its
    description for screen readers.
    """
    box = f'viewBox="0 0 {WIDTH} {height:.0f}" role="img" aria-label="{escape(label)}"'
    return f"<svg {box}>{''.join(parts)}</svg>"


def text(x: float, y: float, content: str, kind: str = "", align: str = "start") -> str:
    """Return an SVG text element."""
    return f'<text x="{x:.1f}" y="{y:.1f}" class="{kind}" text-anchor="{align}">{escape(content)}</text>'


def box(x: float, y: float, width: float, height: float, kind: str, hover: str) -> str:
    """Return an SVG rectangle with the CSS class ``kind`` and the tooltip text ``hover``."""
    size = f'x="{x:.1f}" y="{y:.1f}" width="{max(width, 1.5):.1f}" height="{height:.1f}" rx="1.5"'
    return f'<rect {size} class="{kind}"><title>{escape(hover)}</title></rect>'


def _bar(span: _Span, x: Callable[[float], float], *, y: float, height: float, kind: str, hover: str) -> str:
    """Return a rectangle that covers the time of ``span``. ``x`` converts a time to an x coordinate."""
    return box(x(span.start), y, width=x(span.end) - x(span.start), height=height, kind=kind, hover=hover)


def availability(found: ReportFigures) -> str:
    """Return an SVG chart of how many operations of a test succeeded and failed over time, with
    the injected faults marked.
    """
    successes, troubles, window_s = _windows(found)
    kinds = list(dict.fromkeys(fault.kind for fault in found.faults))
    top = 14
    up = 150
    down = 44
    row = 20
    base = top + up
    lanes = base + down + 16
    bottom = lanes + row * len(kinds)
    most = max(successes, default=0) or 1
    worst = max(troubles, default=0) or 1

    def x(at: float) -> float:
        return LEFT + PLOT * min(1.0, at / (found.length_s or 1))

    parts = _seconds(0.0, found.length_s, top, bottom)
    for fault in found.faults:
        wide = max(x(fault.end) - x(fault.start), 1.0)
        parts.append(
            f'<rect x="{x(fault.start):.1f}" y="{top}" width="{wide:.1f}" height="{up + down}" class="shade"/>'
        )
    if found.storm_s < found.length_s:
        parts.append(f'<path d="M{x(found.storm_s):.1f} {top}V{bottom}" class="mark"/>')
        parts.append(text(x(found.storm_s) + 4, top + 10, "all healed", "small soft"))
    parts.append(_steps(successes, window_s, x, base=base, scale=-up / most, kind="good"))
    if any(troubles):
        parts.append(_steps(troubles, window_s, x, base=base, scale=down / worst, kind="bad"))
        parts.append(text(LEFT - 8, base + down, f"{worst} failed", "small soft", "end"))
    parts.append(f'<path d="M{LEFT} {base}H{LEFT + PLOT}" class="axis"/>')
    parts.append(text(LEFT - 8, top + 10, number(most), "small soft", "end"))
    parts.append(text(LEFT - 8, top + 24, f"in {duration(window_s)}", "small soft", "end"))
    parts.append(text(LEFT - 8, base + 4, "0", "small soft", "end"))
    for index, kind in enumerate(kinds):
        y = lanes + row * index
        parts.append(text(LEFT - 8, y + 12, kind, "", "end"))
        parts += [
            _bar(fault, x, y=y + 3, height=row - 8, kind="fault", hover=_describe(fault))
            for fault in found.faults
            if fault.kind == kind
        ]
    return svg(bottom + 22, "successful and failed operations over time, and when each fault was injected", parts)


def _describe(fault: FaultSpan) -> str:
    """Return the tooltip for an injected fault in a chart of the test report."""
    lasted = f", {duration(fault.end - fault.start)}" if fault.end > fault.start else ""
    return f"{fault.kind} {fault.of} at {fault.start:.2f} s{lasted}"


def _windows(found: ReportFigures) -> tuple[list[int], list[int], float]:
    """Return how many operations of a test succeeded and failed over time, for a chart.

    The result is ``(successes, failures, window_s)``. Both lists have one count for each time
    window of ``window_s`` seconds.
    """
    # If the chart would have too many time windows, merge neighbouring ones. `wide` is how many are merged into one.
    wide = math.ceil(len(found.successes) / MOST_WINDOWS) or 1
    sums = [
        [sum(counts[start : start + wide]) for start in range(0, len(counts), wide)]
        for counts in (found.successes, found.troubles)
    ]
    return sums[0], sums[1], WINDOW_S * wide


def _steps(
    counts: Sequence[int], window_s: float, x: Callable[[float], float], *, base: float, scale: float, kind: str
) -> str:
    """Return an SVG path that draws ``counts``, one for each ``window_s`` seconds, as a filled step chart
    with the CSS class ``kind``.

    ``x`` converts a time to an x coordinate. ``base`` is the y coordinate of zero, and ``scale`` the
    change in y for each unit.
    """
    way = [f"M{x(0.0):.1f} {base}"]
    last = 0
    for index, count in enumerate(counts):
        if count != last:
            way.append(f"H{x(index * window_s):.1f}V{base + count * scale:.1f}")
            last = count
    way.append(f"H{x(len(counts) * window_s):.1f}V{base}Z")
    return f'<path d="{"".join(way)}" class="{kind}"/>'


def _seconds(start: float, end: float, top: float, bottom: float) -> list[str]:
    """Draw a time axis, with a vertical line at each round number of seconds."""
    length = max(end - start, 1e-6)
    step = next(s for p in range(-4, 6) for s in (10.0**p, 2 * 10.0**p, 5 * 10.0**p) if length / s <= 12)
    parts: list[str] = []
    for index in range(math.ceil(start / step - 1e-9), math.floor(end / step + 1e-9) + 1):
        x = LEFT + PLOT * (index * step - start) / length
        parts.append(f'<path d="M{x:.1f} {top}V{bottom}" class="grid"/>')
        parts.append(text(x, bottom + 15, f"{index * step:.6g} s", "small soft", "middle"))
    return parts


def histogram(series: Sequence[tuple[str, str, Sequence[float]]], label: str) -> str:
    """Draw a histogram of durations on a logarithmic scale.

    Each series has a name, a CSS class and its durations.
    """
    values = [value for _, _, some in series for value in some]
    if not values:
        return ""
    bins = [[0] * (len(BINS) + 1) for _ in series]
    for row, (_, _, some) in zip(bins, series, strict=True):
        for value in some:
            row[_bin(value)] += 1
    used = [index for index in range(len(BINS) + 1) if any(row[index] for row in bins)]
    first = max(0, min(used) - 1)
    last = min(len(BINS), max(used) + 1)
    wide = PLOT / (last - first + 1)
    top = 12
    high = 110
    base = top + high
    most = max(sum(row[index] for row in bins) for index in used)
    parts: list[str] = []
    for index in range(first, last + 1):
        y = float(base)
        for (name, kind, _), row in zip(series, bins, strict=True):
            if row[index]:
                height = max(2.0, high * row[index] / most)
                y -= height
                upto = duration(BINS[index]) if index < len(BINS) else "more"
                left = LEFT + wide * (index - first) + 1
                hover = f"{name}, up to {upto}: {row[index]:,}"
                parts.append(box(left, y, width=wide - 2, height=height, kind=kind, hover=hover))
        if index < len(BINS) and index % 4 == 0:
            x = LEFT + wide * (index - first + 1)
            parts.append(f'<path d="M{x:.1f} {top}V{base}" class="grid"/>')
            parts.append(text(x, base + 15, duration(BINS[index]), "small soft", "middle"))
    parts.append(f'<path d="M{LEFT} {base}H{LEFT + PLOT}" class="axis"/>')
    parts.append(text(LEFT - 8, top + 10, f"{most:,}", "small soft", "end"))
    return svg(base + 22, label, parts)


def _bin(value: float) -> int:
    return next((index for index, end in enumerate(BINS) if value <= end), len(BINS))


def lanes(found: ReportFigures, moment: Moment) -> str:
    """Draw an SVG timeline for a test report, with one row per process. It shows when each process
    held a lock or waited for it.

    ``moment`` names the lock and the time range. ``found`` has the test's measurements.
    """
    start = moment.start
    end = moment.end

    def is_shown(span: _Span) -> bool:
        return span.start <= end and span.end >= start

    held = list(filter(is_shown, found.held.get(moment.key, [])))
    waited = list(filter(is_shown, found.waited.get(moment.key, [])))
    spans: list[HeldSpan | WaitSpan] = [*held, *waited]
    arrivals = sorted((span.start, span.who) for span in spans)
    whos = list(dict.fromkeys(who for _, who in arrivals))[:MOST_ROWS]
    names = fitted(whos, LEFT - 16)
    row = 26
    top = 8
    bottom = top + row * len(whos)

    def x(at: float) -> float:
        return LEFT + PLOT * (min(max(at, start), end) - start) / (end - start)

    parts = _seconds(start, end, top, bottom)
    for index, who in enumerate(whos):
        y = top + row * index
        parts.append(text(LEFT - 8, y + 17, names[who], "", "end"))
        for fault in found.faults:
            if fault.of == who and is_shown(fault):
                parts.append(_bar(fault, x, y=y + 2, height=row - 4, kind="fault", hover=_describe(fault)))
        for wait in waited:
            if wait.who == who:
                hover = f"{who} waits" if wait.end == math.inf else f"{who} waits {duration(wait.end - wait.start)}"
                parts.append(_bar(wait, x, y=y + 11, height=4, kind="waits", hover=hover))
        for hold in held:
            if hold.who == who:
                hover = f"{who} has it from {hold.start:.4f} to {hold.end:.4f} s"
                parts.append(_bar(hold, x, y=y + 6, height=row - 12, kind="has", hover=hover))
    return svg(bottom + 22, f"who had {moment.key}", parts)
