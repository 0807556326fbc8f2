"""Reads nodes from tables with a header, such as CSV files and exports of spreadsheets and databases."""

import csv
import re
from collections.abc import Iterator
from itertools import islice, takewhile, zip_longest
from typing import NamedTuple

from .described import CELL_ERRORS, NAME_FIELDS, TOTAL, DescribedNodes, NodeList
from .records import FIELDS, REMARKS, add_record, field_name
from .text import NamedText

HEADER_LINES = 200
"""How many lines are searched for the header. Titles and notes may stand above it."""

SEPARATORS = (",", ";", "\t", "|")

ONLY_COLUMN = ("name", "hostname")
"""The headers of a table with one column. A word such as "server" could be a real node's name."""

_RULE = re.compile(r"[\s|:+=-]*")
"""A line between the rows of a table, such as ``|---|---|``."""

_OTHER_SEPARATOR = re.compile(r"""\w++([^\w\s"'.-])\S+""")
"""Matches a header with a separator that is not in `SEPARATORS`, such as ``name:weight``."""

_THOUSANDS = re.compile(r"[1-9]\d{0,2}[.,]\d{3}")
"""Matches an ambiguous number such as ``1,500`` or ``1.500``. Depending on the locale, it means either 1500 or 1.5."""


class Header(NamedTuple):
    """The header line of a CSV-like table: its offset in the text, and the column separator (None for whitespace)."""

    at: int
    separator: str | None


def find_header(text: NamedText) -> Header | None:
    for at, line in islice(text.lines(), HEADER_LINES):
        if field_name(line).strip('"') in ONLY_COLUMN:
            return Header(at, "," if '"' in line else None)
        other = _OTHER_SEPARATOR.fullmatch(line.strip())
        for separator in (*SEPARATORS, other[1] if other else None):
            if line.lstrip().startswith("#") or (separator is not None and separator not in line):
                continue
            cells = [field_name(cell) for cell in _cells(line, separator)]
            known = [cell for cell in cells if cell in FIELDS]
            # With a usual separator, one known column makes a header. With another, such as a space, all must be known.
            if known and len(cells) > 1 and (separator in SEPARATORS or len(known) == len(cells)):
                return Header(at, separator)
    return None


def read_table(text: NamedText, header: Header) -> DescribedNodes:
    """Return the nodes of the table below ``header``. Raises `Misuse` at the first mistake."""
    nodes = NodeList(text)
    rows = _rows(text, header)
    _, names = next(rows)
    fields = [*map(field_name, names)]
    _check_above(text, header, [field for field in fields if field])
    _check_header(text, header, names, fields)
    for at, cells in rows:
        is_repeated_header = [*map(field_name, cells)] == fields  # as in files that were joined
        if _is_comment(text, at, cells, fields) or is_repeated_header:
            continue
        record = _record_of(text, at, names, cells)
        _check_row(text, at, record, header.separator)
        add_record(nodes, record, at, lambda _, at=at: at)  # type: ignore[misc]
    return nodes.described(at=header.at)


def _check_header(text: NamedText, header: Header, names: list[str], fields: list[str]) -> None:
    """Check the columns. ``names`` are as they are written, and ``fields`` are what they mean."""
    if not any(field in NAME_FIELDS for field in fields):
        text.wrong(header.at, "the table has no column called name")
    for column, (name, field) in enumerate(zip(names, fields, strict=True)):
        if not name or field in REMARKS:
            continue
        if field not in FIELDS or names.index(name) != column:
            what = "is given twice" if field in FIELDS else "is unknown"
            hint = "nodes have name, weight and zone: rename the column, or call it notes to have it ignored"
            text.wrong(text.text.index(name, header.at), f"the column {name!r} {what}; {hint}")


def _is_comment(text: NamedText, at: int, cells: list[str], fields: list[str]) -> bool:
    """Return whether a row is a comment. Raises `Misuse` if it could also be a node."""
    if not cells[0].startswith("#") or cells[0].casefold() in CELL_ERRORS:
        return False
    if fields[0] in REMARKS and any(cells[1:]):
        text.wrong(at, "cannot tell whether this row is a comment, or a node with a remark: remove it, or the #")
    return True


def _record_of(text: NamedText, at: int, names: list[str], cells: list[str]) -> dict[str, object]:
    """Return a row's cells by the names of their columns, without remarks. An empty or missing cell is None."""
    lacks_separator = len(cells) == 1 and len(names) > 1
    if lacks_separator or len(cells) > len(names):
        text.wrong(at, f"this row has {len(cells)} cells, but the header has {len(names)}")
    record: dict[str, object] = {}
    for name, cell in zip_longest(names, cells, fillvalue=""):
        if name and field_name(name) not in REMARKS:
            record[name] = cell or None
        elif cell and not name:
            text.wrong(at, f"this row has {cell!r} in a column without a name")
    return record


def _check_above(text: NamedText, header: Header, fields: list[str]) -> None:
    """Raise `Misuse` if a line above the header looks like a node's row rather than a title."""
    columns = sum(field not in REMARKS for field in fields)
    above = list(takewhile(lambda line: line[0] < header.at, text.lines()))
    is_apart = bool(above) and not above[-1][1].strip('" ')
    for at, line in above:
        filled = [cell for cell in _cells(line, header.separator) if cell.strip()]
        # With one column, only its capital and the empty line below tell a title from a row.
        is_title = line.startswith(("#", "sep=")) or (columns == 1 and is_apart and line.lstrip('"')[:1].isupper())
        if 0 < columns <= len(filled) <= len(fields) and not is_title:
            text.wrong(at, "this row is above the header of the table: remove it, or put it below if it is a node")


def _check_row(text: NamedText, at: int, record: dict[str, object], separator: str | None) -> None:
    """Refuse a row of sums and an ambiguous weight. Replace a decimal comma in ``record`` by a point."""
    for name, cell in record.items():
        if not isinstance(cell, str):
            continue
        if field_name(name) != "weight":
            if TOTAL.fullmatch(cell):
                text.wrong(at, f"this row looks like the sum of the others, not like a node: {cell!r}; remove it")
            continue
        if _THOUSANDS.fullmatch(cell) and ("," in cell or separator != ","):
            hint = f"write {cell[:-4]}{cell[-3:]} for thousands, or {cell}0 for decimals"
            why = f"'{cell[-4]}' could mark thousands or decimals"
            text.wrong(at, f"the weight {cell} is ambiguous, because {why}: {hint}")
        if re.fullmatch(r"\d+,\d+", cell):
            record[name] = cell.replace(",", ".")


def _rows(text: NamedText, header: Header) -> Iterator[tuple[int, list[str]]]:
    """Yield the offset and the cells of each row, the header first. Empty rows and rules are skipped."""
    end = header.at

    def counted() -> Iterator[str]:
        nonlocal end
        for at, line in text.lines(header.at):
            end = at + len(line) + 1
            yield line + "\n"

    source = counted()
    if header.separator is None:
        rows: Iterator[list[str]] = (line.split() for line in source)
    else:
        rows = csv.reader(source, delimiter=header.separator, skipinitialspace=True, strict=True)
    while True:
        start = end
        try:
            cells = next(rows, None)
        except csv.Error as wrong:
            text.wrong(start, f"this row is not valid CSV: {wrong}")
        if cells is None:
            return
        cells = [cell.strip() for cell in cells]
        if not _RULE.fullmatch("".join(cells)):
            yield start, cells


def _cells(line: str, separator: str | None) -> list[str]:
    if separator is None:
        return line.split()
    try:
        rows = list(csv.reader([line], delimiter=separator, skipinitialspace=True))
    except csv.Error:
        return []
    return rows[0] if rows else []
