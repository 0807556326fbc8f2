"""Format figures as Markdown tables."""

import statistics
from collections.abc import Sequence


def table(head: Sequence[str], rows: Sequence[Sequence[object]], *, words: int = 1) -> str:
    """Return a Markdown table with the headings ``head``.

    The keyword argument ``words`` is the number of leading text columns, which are left-aligned. The other
    columns are right-aligned.
    """
    rule = ["---"] * words + ["---:"] * (len(head) - words)
    lines = [[*head], rule, *[[str(cell) for cell in row] for row in rows]]
    return "\n".join(f"| {' | '.join(line)} |" for line in lines).replace("|  |", "| |") + "\n"


def median_and_range(ratios: Sequence[float]) -> str:
    """Format ratios as "1.00 (0.90–1.20)", or as a dash if there are none."""
    return f"{statistics.median(ratios):.2f} ({min(ratios):.2f}–{max(ratios):.2f})" if ratios else "–"


def brief(value: float) -> str:
    """Format ``value`` as text with three significant digits, or as a whole number if it is 100 or more."""
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"
