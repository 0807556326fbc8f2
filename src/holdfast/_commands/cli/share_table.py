"""Tables with bars, for the shares of nodes and for what moves between them."""

import sys
from collections.abc import Sequence

import click

from ..._util.numbers import count
from ...placement.plan import Plan
from .output import console_for_results, printable, show_table

BAR = 24
"""The width, in characters, of the longest bar in a chart of keys per node."""

LEAST_BAR = 6
"""With room for fewer characters than this, a table has no bars."""

MOST_MOVES = 20
"""The most rows in the table of moves. --json has no limit."""

GAP = 2
"""The space between two columns."""


def show_shares(headers: Sequence[str], rows: Sequence[Sequence[str]], bars: Sequence[float], *, names: int) -> None:
    """Print ``rows`` that end with ``bars`` from 0 to 1. The first ``names`` columns are text, the rest numbers."""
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
    """Print which fraction of the keys moves between each two nodes."""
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
    """Return a bar that fills the fraction ``part`` of ``width`` characters."""
    eighths = round(max(0.0, min(1.0, part)) * width * 8)
    try:
        "█".encode(sys.stdout.encoding or "utf-8")
    except UnicodeEncodeError:
        return "#" * round(eighths / 8)
    return "█" * (eighths // 8) + " ▏▎▍▌▋▊▉"[eighths % 8].strip()
