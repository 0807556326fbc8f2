"""Write the table of docs/choosing.md from the data of `holdfast choose lock`. A test fails if it is out of date."""

from __future__ import annotations

import re
import sys
from pathlib import Path

from holdfast.choose.deployments import DEPLOYMENTS, FAULTS
from holdfast.choose.lock_figures import shipped_lock_figures
from holdfast.numbers import duration

PAGE = Path(__file__).resolve().parent.parent / "docs" / "choosing.md"
PLACE = re.compile(r"(?<=<!-- table: deployments -->\n).*?(?=<!-- end -->)", re.DOTALL)


def table() -> str:
    """Return a table in Markdown of what each way to run an engine survives, and how long a free lock takes."""
    figures = shipped_lock_figures().figures
    rows = [
        ["engine", *FAULTS, "a free lock"],
        ["---"] * (1 + len(FAULTS)) + ["---:"],
        *([one.title, *map(one.kind_after, FAULTS), duration(figures[one.key].pair_s)] for one in DEPLOYMENTS),
    ]
    return "".join(f"| {' | '.join(row)} |\n" for row in rows)


def written(page: str) -> str:
    """Return the text of ``page`` with its table brought up to date."""
    return PLACE.sub(f"\n{table()}\n", page)


def main() -> int:
    page = PAGE.read_text()
    PAGE.write_text(written(page))
    return 0


if __name__ == "__main__":
    sys.exit(main())
