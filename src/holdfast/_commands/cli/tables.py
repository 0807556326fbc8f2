"""Tables that fit a narrow terminal without breaking numbers and words."""

from __future__ import annotations

import re
from collections.abc import Container, Iterator
from typing import Any, NamedTuple

from rich.cells import cell_len
from rich.console import Group, RenderableType
from rich.padding import Padding
from rich.table import Column, Row, Table
from rich.text import Text

WORD = re.compile(r"(?<!\d) (?!\d)")
"""A space at which a cell may wrap. "15 ms" stays on one line."""

SHORT_WORD = 12
"""Words up to this length are never broken."""


class _Widths(NamedTuple):
    """The widths of a column at which no word is split (``least``), and no line is wrapped (``most``)."""

    least: int
    most: int


def plain_table(*headers: str, numbers: Container[str] = ()) -> Table:
    """Return an empty table without borders. The columns named in ``numbers`` are aligned to the right."""
    table = Table(box=None, pad_edge=False, header_style="")
    for header in headers:
        table.add_column(header, justify="right" if header in numbers else "left", overflow="fold")
    return table


def fits(table: Table, width: int) -> bool:
    """Return whether ``table`` fits into ``width`` characters without wrapping."""
    gap = table.padding[1] + table.padding[3]
    return sum(_widths(column, width).most + gap for column in table.columns) - gap <= width


def grouped(table: Table, width: int, *naming: str) -> RenderableType:
    """Return a plain table like `fitted`. If it would wrap, the columns ``naming`` become headings above their rows."""
    if fits(table, width):
        return table
    names = zip(*(map(str, one.cells) for one in table.columns if one.header in naming), strict=True)
    columns = [one for one in table.columns if one.header not in naming]
    rest = Table(*(one.copy() for one in columns), box=None, pad_edge=False)
    groups: dict[str, list[tuple[Any, Row]]] = {}
    for name, cells, row in zip(names, zip(*(one.cells for one in columns), strict=True), table.rows, strict=True):
        rest.add_row(*cells)
        groups.setdefault(":".join(name), []).append((cells, row))
    if fitted(rest, width - 2) is not rest:
        return fitted(table, width)
    for column in rest.columns:
        column.width = column.width or _widths(column, width).most
    parts: list[RenderableType] = []
    header: tuple[Any, Row] = [one.header for one in columns], Row()
    for heading, rows in [("", [header]), *groups.items()]:
        part = Table.grid(*(one.copy() for one in rest.columns), padding=(0, rest.padding[1] + rest.padding[3], 0, 0))
        for cells, row in rows:
            part.add_row(*cells, style=row.style)
        parts += [*([Text(heading, overflow="fold")] if heading else []), Padding(part, (0, 0, 0, 2), expand=False)]
    return Group(*parts)


def fitted(table: Table, width: int) -> RenderableType:
    """Return ``table`` with columns that fit into ``width`` characters, or else its rows as labelled text.

    All cells must be strings. Long cells wrap, except in columns marked ``no_wrap``. A line never breaks inside a
    quantity such as ``15 s``. A word is split only if it is longer than a third of ``width``.
    """
    if fits(table, width):
        return table
    gap = table.padding[1] + table.padding[3]
    needed = [_widths(column, max(SHORT_WORD, width // 3)) for column in table.columns]
    least = sum(one.least for one in needed)
    if least + gap * len(needed) > width:
        gap = 1
        table.padding = (0, 1, 0, 0)
    spare = width - least - gap * len(needed)
    if spare < 0:
        return Group(*(Padding(Text(text, overflow="fold"), (0, 0, 0, 2 * n)) for text, n in _as_texts(table, width)))
    wanted = sum(one.most - one.least for one in needed)
    for column, one in zip(table.columns, needed, strict=True):
        column.width = one.least + (one.most - one.least) * min(spare, wanted) // max(1, wanted)
    return table


def _widths(column: Column, longest_word: int) -> _Widths:
    lines = [line for cell in (column.header, *column.cells) for line in str(cell).split("\n")]
    most = max(map(cell_len, lines))
    if column.no_wrap:
        return _Widths(most, most)
    return _Widths(min(longest_word, max(cell_len(word) for line in lines for word in WORD.split(line))), most)


def _as_texts(table: Table, width: int) -> Iterator[tuple[str, int]]:
    """Yield the rows as lines of cells such as ``holders: 1``, each line with its level of indentation.

    A row's first cell is usually a name, and gets a label only if it starts with a digit.
    """
    names = [str(column.header).replace("-\n", "-").replace("\n", " ").strip() for column in table.columns]
    for row in zip(*(map(str, column.cells) for column in table.columns), strict=True):
        line, indentation = "", 0
        for name, cell in zip(names, row, strict=True):
            if cell.strip():
                part = f"{name}: {cell}" if name and (line or cell[0].isdecimal()) else cell
                if line and cell_len(line) + 2 + cell_len(part) + 2 * indentation > width:
                    yield line, indentation
                    line, indentation = part, 1
                else:
                    line += f"  {part}" if line else part
        if line:
            yield line, indentation
