"""Turn the tables of the measured pages into data, which the package ships for `holdfast choose`.

A benchmark that writes a page calls `ship` with it, so that page and data belong to one run. ``python -m
bench.shipped`` creates the data again from the existing pages. Numbers are taken as they are in the page. Times are
converted to seconds, and percentages to fractions. A spread becomes a list of the median, the least and the greatest. A
cell without a number becomes null.
"""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

ROOT = Path(__file__).parents[1]
MEASURED = ROOT / "src" / "holdfast" / "_commands" / "choose" / "measured"
PAGES = {
    "locks": "docs/measured/locks.md",
    "waiting": "docs/measured/waiting.md",
    "placement": "docs/measured/placement.md",
}
MADE_BY = re.compile(r"(`(?:make|holdfast) [^`]+`)[^:`]*: (Python .*?(\d{4}-\d\d-\d\d))", re.DOTALL)
NUMBER = r"([\d,]*\.?\d+)(?: (ms|s)\b| ?(%))?"
CELL = re.compile(rf"{NUMBER}(?: \((?:even: )?{NUMBER}(?: … {NUMBER})?\))?")
UNITS = {"ms": 1e-3, "s": 1.0, "%": 1e-2, None: 1.0}
Number = float | list[float] | None


def ship(name: str, page: str) -> None:
    """Save a benchmark's results as data for `holdfast choose`, and regenerate that command's documentation.

    ``name`` is the benchmark's name, and ``page`` is its Markdown report.
    """
    write(name, page, MEASURED)
    write_choosing()


def write_choosing() -> None:
    """Write the documentation page of `holdfast choose`."""
    from holdfast._commands.choose.shipped import load
    from tools import choosing_page

    load.cache_clear()
    choosing_page.main()


def write(name: str, page: str, folder: Path) -> None:
    """Convert the Markdown benchmark report ``page`` to JSON, and save it in ``folder`` as ``<name>.json``.

    Each table row gets one line of the file, which keeps diffs readable.
    """
    text = json.dumps(shipped(name, page), ensure_ascii=False, indent=1)
    text = re.sub(r"\[\s+([^\[\]{}]*?)\s+\]", lambda found: f"[{' '.join(found[1].split())}]", text)
    text = re.sub(r"\[\s+((?:[^\[\]{}]|\[[^\[\]{}]*\])*?)\s+\]", lambda found: f"[{' '.join(found[1].split())}]", text)
    (folder / f"{name}.json").write_text(text + "\n")


def shipped(name: str, page: str) -> dict[str, Any]:
    """Convert the Markdown benchmark report ``page`` to the data that is shipped in the holdfast package.

    The data has the report's tables, and the command, machine and date of the run.
    """
    made_by = MADE_BY.search(page)
    if made_by is None:
        raise ValueError(f"{PAGES[name]} does not say how it was made, on which machine and when")
    command, machine, date = (" ".join(one.split()) for one in made_by.groups())
    return {
        "page": PAGES[name], "made_by": command.strip("`"), "machine": machine, "date": date, "tables": tables(page),
    }  # fmt: skip


def tables(page: str) -> list[dict[str, Any]]:
    """Parse the tables of measurements in the Markdown benchmark report ``page``.

    Tables of performance targets and of ratios are skipped, because they are derived from the measurements.
    """
    found: list[dict[str, Any]] = []
    section = title = ""
    for part in re.split(r"\n(?=#)|\n\n+", page):
        if heading := re.match(r"(#+) (.*)", part):
            section, title = (heading[2], "") if len(heading[1]) <= 2 else (section, heading[2])
        lines = [line for line in part.splitlines() if line.startswith("|")]
        if len(lines) > 2 and section != "Targets" and "*the best*" not in lines[2]:
            head, _, *rows = [[cell.strip() for cell in line[1:-1].split("|")] for line in lines]
            found.append({"section": section, "title": title, **table(head, rows)})
    return found


def table(head: list[str], rows: list[list[str]]) -> dict[str, Any]:
    """Convert a table's cells to a dict with its column headings and its rows of numbers.

    Each row is keyed by its first cell. If the first heading is "waiters", the key joins two cells: the number of
    waiters and the waiting strategy.
    """
    words = 2 if head[0] == "waiters" else 1
    named = {", ".join(cell.strip("`") for cell in row[:words]): [*map(number, row[words:])] for row in rows}
    return {"columns": head[words:], "rows": named}


def number(cell: str) -> Number:
    """Parse the number in a table cell, or return None if the cell does not start with a number.

    A cell with a range gives a list. For example, "5 (4 … 7)" gives ``[5, 4, 7]``.
    """
    matched = CELL.match(cell)
    if matched is None:
        return None
    values = [
        _whole(round(float(matched[at].replace(",", "")) * UNITS[matched[at + 1] or matched[at + 2]], 9))
        for at in (1, 4, 7)
        if matched[at] is not None
    ]
    return values if len(values) > 1 else values[0]


def _whole(value: float) -> float:
    return int(value) if value.is_integer() else value


def main() -> None:
    for name, path in PAGES.items():
        ship(name, (ROOT / path).read_text())
        print(f"{path} -> {(MEASURED / f'{name}.json').relative_to(ROOT)}")


if __name__ == "__main__":
    main()
