"""Tables that fit a narrow terminal without breaking numbers and words."""

from __future__ import annotations

import re
from collections.abc import Container, Iterator
from typing import NamedTuple

from rich.cells import cell_len
from rich.console import Group, RenderableType
from rich.padding import Padding
from rich.table import Column, Table
from rich.text import Text

WORD = re.compile(r"(?<!\d) (?!\d)")
"""Matches a space at which the text of a table cell may wrap. Spaces next to a digit do not match, so that
"15 ms" stays on one line.
"""

SHORT_WORD = 12
"""Words up to this length are never broken."""


class _Widths(NamedTuple):
    """The minimum and maximum width of a table column.

    At the width ``least``, no word has to be split. At the width ``most``, no line has to be wrapped.
    """

    least: int
    most: int


def plain_table(*headers: str, numbers: Container[str] = ()) -> Table:
    """Return an empty, borderless table with one column for each of ``headers``.

    Columns are left-aligned, except for those whose header is listed in ``numbers``.
    """
    table = Table(box=None, pad_edge=False, header_style="")
    for header in headers:
        table.add_column(header, justify="right" if header in numbers else "left", overflow="fold")
    return table


def fitted(table: Table, width: int) -> RenderableType:
    """Adjust the columns of ``table`` so that it fits into ``width`` characters, and return it. If that is impossible,
    return its rows as plain text instead.

    All cells must be strings. Long cells wrap, except in columns marked ``no_wrap``. A line never breaks inside a
    quantity such as ``15 s``. A word is split only if it is longer than a third of ``width``.
    """
    gap = table.padding[1] + table.padding[3]
    needed = [_widths(column, max(SHORT_WORD, width // 3)) for column in table.columns]
    if sum(one.most + gap for one in needed) - gap <= width:
        return table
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
    """Render a table as plain lines for a narrow terminal, and yield each line with its indentation level.

    Each cell is labelled with its column heading, as in ``holders: 1``, and the row is wrapped at ``width``.
    A row's first cell usually is a name and gets no label. It gets one if it starts with a digit, since a
    bare number would be unclear.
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
