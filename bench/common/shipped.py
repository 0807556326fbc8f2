"""Turn a bench's tables into the data that the package ships for `holdfast choose`.

Numbers are taken as they are printed. Times are converted to seconds, and percentages to fractions. A cell with numbers
in brackets becomes a list, and one without a number becomes null.
"""

import json
import re
from pathlib import Path
from typing import Any

from .parts import Origin

MEASURED = Path(__file__).parents[2] / "src" / "holdfast" / "_commands" / "choose" / "measured"
NUMBER = r"([\d,]*\.?\d+)(?: (ms|s)\b| ?(%))?"
CELL = re.compile(rf"{NUMBER}(?: \((?:even: )?{NUMBER}(?: … {NUMBER})?\))?")
UNITS = {"ms": 1e-3, "s": 1.0, "%": 1e-2, None: 1.0}
type Number = float | list[float] | None


def ship(name: str, origin: Origin, markdown: str) -> None:
    """Save the tables of ``markdown`` as ``<name>.json``, with one line for each row, which keeps diffs readable."""
    data = {"page": f"bench/results/{name}.md", **source(origin), "tables": tables(markdown)}
    text = json.dumps(data, ensure_ascii=False, indent=1)
    text = re.sub(r"\[\s+([^\[\]{}]*?)\s+\]", lambda found: f"[{' '.join(found[1].split())}]", text)
    text = re.sub(r"\[\s+((?:[^\[\]{}]|\[[^\[\]{}]*\])*?)\s+\]", lambda found: f"[{' '.join(found[1].split())}]", text)
    (MEASURED / f"{name}.json").write_text(text + "\n")


def source(origin: Origin) -> dict[str, str]:
    """Return the fields that say how, where and when figures were measured."""
    date = max(re.findall(r"\d{4}-\d\d-\d\d", origin.machine))
    return {"made_by": origin.command, "machine": origin.machine, "date": date}


def tables(page: str) -> list[dict[str, Any]]:
    """Parse the tables of a Markdown text, each with the headings that it stands under."""
    found: list[dict[str, Any]] = []
    section = title = ""
    for part in re.split(r"\n(?=#)|\n\n+", page):
        if heading := re.match(r"(#+) (.*)", part):
            section, title = (heading[2], "") if len(heading[1]) <= 2 else (section, heading[2])
        lines = [line for line in part.splitlines() if line.startswith("|")]
        if len(lines) > 2:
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
