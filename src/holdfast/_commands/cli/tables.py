"""Tables that fit a narrow terminal without breaking numbers and words."""

import re
from collections.abc import Container, Iterator, Sequence
from typing import NamedTuple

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
    gap = _gap(table)
    return sum(_widths(column, width).most + gap for column in table.columns) - gap <= width


def grouped(table: Table, width: int, *naming: str) -> RenderableType:
    """Return a plain table like `fitted`. If it would wrap, the columns ``naming`` become headings above their rows."""
    if fits(table, width):
        return table
    heading_columns = [column for column in table.columns if column.header in naming]
    body_columns = [column for column in table.columns if column.header not in naming]
    headings = [":".join(map(str, cells)) for cells in _rows_of(heading_columns)]
    body = Table(*(column.copy() for column in body_columns), box=None, pad_edge=False)
    groups: dict[str, list[tuple[Sequence[RenderableType], Row]]] = {}
    for heading, cells, row in zip(headings, _rows_of(body_columns), table.rows, strict=True):
        body.add_row(*cells)
        groups.setdefault(heading, []).append((cells, row))
    if fitted(body, width - 2) is not body:  # even the remaining columns are too wide for a table
        return fitted(table, width)
    # Each group is a table of its own. Fixed widths keep their columns aligned.
    for column in body.columns:
        column.width = column.width or _widths(column, width).most

    def indented_grid(rows: Sequence[tuple[Sequence[RenderableType], Row]]) -> RenderableType:
        grid = Table.grid(*(column.copy() for column in body.columns), padding=(0, _gap(body), 0, 0))
        for cells, row in rows:
            grid.add_row(*cells, style=row.style)
        return Padding(grid, (0, 0, 0, 2), expand=False)

    headers = [column.header for column in body_columns]
    parts = [indented_grid([(headers, Row())])]
    for heading, rows in groups.items():
        if heading:
            parts.append(Text(heading, overflow="fold"))
        parts.append(indented_grid(rows))
    return Group(*parts)


def _rows_of(columns: Sequence[Column]) -> Iterator[tuple[RenderableType, ...]]:
    return zip(*(column.cells for column in columns), strict=True)


def _gap(table: Table) -> int:
    """Return the number of spaces between two columns."""
    _, right, _, left = table.padding
    return right + left


def fitted(table: Table, width: int) -> RenderableType:
    """Return ``table`` with columns that fit into ``width`` characters, or else its rows as labelled text.

    All cells must be strings. Long cells wrap, except in columns marked ``no_wrap``. A line never breaks inside a
    quantity such as ``15 s``. A word is split only if it is longer than a third of ``width``.
    """
    if fits(table, width):
        return table
    gap = _gap(table)
    needed = [_widths(column, max(SHORT_WORD, width // 3)) for column in table.columns]
    least = sum(widths.least for widths in needed)
    if least + gap * len(needed) > width:
        gap = 1
        table.padding = (0, 1, 0, 0)
    spare = width - least - gap * len(needed)
    if spare < 0:
        lines = _as_texts(table, width)
        return Group(*(Padding(Text(text, overflow="fold"), (0, 0, 0, 2 * level)) for text, level in lines))
    # The spare room is divided in proportion to what each column lacks.
    wanted = sum(widths.most - widths.least for widths in needed)
    for column, widths in zip(table.columns, needed, strict=True):
        column.width = widths.least + (widths.most - widths.least) * min(spare, wanted) // max(1, wanted)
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
        line = ""
        indentation = 0
        for name, cell in zip(names, row, strict=True):
            if cell.strip():
                part = f"{name}: {cell}" if name and (line or cell[0].isdecimal()) else cell
                if line and cell_len(line) + 2 + cell_len(part) + 2 * indentation > width:
                    yield line, indentation
                    line = part
                    indentation = 1
                else:
                    line += f"  {part}" if line else part
        if line:
            yield line, indentation
