"""Copy figures from docs/measured into the README's table: ``python -m tools.availability_tables``.

The table keeps its own headings and first column, so that it can be translated.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path

from bench.common import pages

ROOT = Path(__file__).resolve().parent.parent
PAGES = ("README.md", "README.zh.md")

LOCKS = ("Redis: holdfast", "Redis: redis-py", "PostgreSQL: advisory lock")
UNFENCED_LOCKS = ("Redis: holdfast, token unchecked", *LOCKS[1:])
"""The peers' writes are not fenced, so holdfast's stale writes are counted without fencing too."""
LOCKS_IN_A_SALE = ("holdfast, bounded", "redis-py behind a mutex, bounded", "advisory lock, bounded")
LOCKS_IN_A_CONTEST = ("holdfast", "redis-py, 0.1 s", "PostgreSQL advisory lock")
"""The same locks, by their titles in docs/measured/locks.md."""
ROUTERS = ("HTTP: Router", "HTTP: bare ring", "HTTP: HAProxy")

Figures = list[str] | None
"""The cells of a row after the first. None stands for a row of headings, which stays as it is."""


def _rows(place: re.Match[str]) -> list[list[str]]:
    lines = [line for line in place[0].splitlines() if line.startswith("|")]
    return [[cell.strip() for cell in line.split("|")[1:-1]] for line in lines]


def _measured(page_name: str, table: str) -> dict[str, dict[str, str]]:
    """Return the cells of a table in docs/measured, by the titles of their row and their column."""
    text = (pages.FOLDER / f"{page_name}.md").read_text("utf-8")
    titles, _rule, *rows = next(_rows(place) for place in pages.PLACE.finditer(text) if place[2] == table)
    return {row[0]: dict(zip(titles[1:], row[1:], strict=True)) for row in rows}


def _total_s(cell: str) -> str:
    total_s = sum(map(float, re.findall(r"[\d.]+", cell)[:2]))
    return f"{'> ' if 'not back' in cell else ''}{total_s:.1f}"


def _seconds(table: str, fault: str, contenders: Sequence[str]) -> list[str]:
    """Return the seconds without service, during and after the fault together."""
    cells = _measured("availability", table)[fault]
    return [_total_s(cells[contender]) for contender in contenders]


def _contest(column: str) -> list[str]:
    rows = _measured("locks", "redis")
    return [rows[lock][column] for lock in LOCKS_IN_A_CONTEST]


def _sale(column: str) -> list[str]:
    rows = _measured("rush", "sale")
    return [rows[lock][column] for lock in LOCKS_IN_A_SALE]


def stale_writes(contender: str) -> str:
    """Return the stale writes in all faults together.

    Raises `ValueError` if a trial has no counts. A service that stayed down writes nothing, which is no safety.
    """
    total = 0
    for fault, cell in _measured("availability", "safety")[contender].items():
        counts = re.fullmatch(r"\d+/(\d+)", cell)
        if counts is None:
            raise ValueError(f"the stale writes of {contender} cannot be quoted: it has {cell!r} when {fault}")
        total += int(counts[1])
    return str(total)


def _beside_peers() -> list[Figures]:
    return [
        [stale_writes(lock) for lock in UNFENCED_LOCKS],
        _contest("32: longest wait, ms"),
        _contest("32: acquisitions/s"),
        _sale("2 ×: sales/s"),
        _seconds("locking", "the holder is killed", LOCKS),
        _seconds("locking", "the engine restarts", LOCKS),
        None,
        _seconds("hashing", "a slow node for 8 s", ROUTERS),
        _seconds("hashing", "a node dies in a traffic spike of 8 s", ROUTERS),
    ]


def _filled(place: re.Match[str]) -> str:
    titles, rule, *rows = _rows(place)
    for row, figures in zip(rows, _beside_peers(), strict=True):
        if figures is not None:
            row[1:] = figures
    lines = "".join(f"| {' | '.join(row)} |\n" for row in (titles, rule, *rows))
    return f"{place[1]}\n{lines}\n{place[3]}"


def page(name: str) -> str:
    """Return a page with the current figures."""
    return pages.PLACE.sub(_filled, (ROOT / name).read_text("utf-8"))


def main() -> None:
    for name in PAGES:
        (ROOT / name).write_text(page(name), encoding="utf-8", newline="\n")


if __name__ == "__main__":
    main()
