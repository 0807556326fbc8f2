"""Prints tables with bar charts in the terminal. They show which fraction of the keys each node has, or which fraction
moves from one node to another.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence

import click

from ..numbers import count
from ..placement.plan import Plan
from .output import console_for_results, printable, show_table

BAR = 24
"""The width, in characters, of the longest bar in a chart of keys per node."""

LEAST_BAR = 6
"""The minimum width of a table's bar chart, in characters. If the terminal has less room, the table is
printed without the chart.
"""

MOST_MOVES = 20
"""The maximum number of rows in the table that shows how many keys move from one node to another. The
output of --json has no limit.
"""

GAP = 2
"""The space between two columns."""


def show_shares(headers: Sequence[str], rows: Sequence[Sequence[str]], bars: Sequence[float], *, names: int) -> None:
    """Print a table with a horizontal bar at the end of each row. ``bars`` gives the length of each bar, from 0 to 1.
    On a narrow terminal, the bars are shorter.

    The table starts with columns of names, followed by columns of numbers. The keyword argument ``names`` says how many
    columns of names there are.
    """
    from rich.cells import cell_len

    from .tables import plain_table

    table = plain_table(*headers, numbers=headers[names:])
    space = console_for_results().width
    for cells in zip(headers, *rows, strict=True):
        space -= max(map(cell_len, cells)) + GAP
    width = min(BAR, space)
    if width >= LEAST_BAR:
        table.add_column(no_wrap=True)
    for row, length in zip(rows, bars, strict=True):
        table.add_row(*row, *([_bar(length, width)] if width >= LEAST_BAR else []))
    show_table(table)


def show_moves(plan: Plan) -> None:
    """Print a bar chart of which fraction of the keys moves from each server to each other one, when
    servers are added or removed.
    """
    shares = plan.shares()
    shown = list(shares.items()) if len(shares) <= MOST_MOVES else list(shares.items())[: MOST_MOVES - 1]
    rows = [[printable(source), printable(target), f"{share:.2%}"] for (source, target), share in shown]
    bars = [share / max(shares.values()) for _, share in shown]
    if rest := list(shares.values())[len(shown) :]:
        rows.append([f"… {len(rest):,} more", "", f"{sum(rest):.2%}"])
        bars.append(0)
    if shares:
        show_shares(["from", "to", "share"], rows, bars, names=2)
        click.echo(f"the plan for moving the data has {count(len(plan.steps), 'step')}; --json lists them")


def _bar(part: float, width: int) -> str:
    """Return a text bar that fills the fraction ``part`` (0 to 1) of ``width`` characters."""
    eighths = round(max(0.0, min(1.0, part)) * width * 8)
    try:
        "█".encode(sys.stdout.encoding or "utf-8")
    except UnicodeEncodeError:
        return "#" * round(eighths / 8)
    return "█" * (eighths // 8) + " ▏▎▍▌▋▊▉"[eighths % 8].strip()
