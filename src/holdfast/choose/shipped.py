"""Loads the benchmark results for locks and hashing algorithms that come with holdfast. Each result records the
command, machine and date of its measurement.
"""

from __future__ import annotations

import functools
import json
from collections.abc import Iterator, Mapping
from importlib import resources
from typing import Any, NamedTuple, cast

Number = float | list[float] | None


class FigureSource(NamedTuple):
    """The origin of a set of benchmark results: the command that produced them, the machine that it ran on, and the
    documentation page that shows them.
    """

    made_by: str
    machine: str
    page: str = ""

    def __str__(self) -> str:
        return f"{self.made_by}: {self.machine}" + f" ({self.page})" * bool(self.page)


class MeasuredTable(NamedTuple):
    """A table of benchmark results from holdfast's documentation, as shipped with the package."""

    section: str
    title: str
    columns: list[str]
    rows: Mapping[str, list[Number]]

    def figure(self, row: str, column: str) -> float | None:
        """Return the measured value at this row and column of the table, or None if there is none.

        If the table gives several numbers there, return the first, which is the median.
        """
        values = self.numbers(row, column)
        return values[0] if values else None

    def numbers(self, row: str, column: str) -> list[float]:
        """Return the numbers in one cell of this table of benchmark results.

        A cell can hold several numbers, such as a median and its range. The list is empty if the cell
        is empty or does not exist.
        """
        found = self.rows.get(row)
        value = found[self.columns.index(column)] if found and column in self.columns else None
        return value if isinstance(value, list) else [] if value is None else [value]


@functools.cache
def load(name: str) -> Mapping[str, Any]:
    """Load the benchmark results called ``name`` from a JSON file inside the holdfast package."""
    text = resources.files("holdfast.choose").joinpath("measured", f"{name}.json").read_text("utf-8")
    return cast(Mapping[str, Any], json.loads(text))


def source(name: str) -> FigureSource:
    """Return the command and the machine that produced holdfast's bundled benchmark results called ``name``."""
    data = load(name)
    return FigureSource(data["made_by"], data["machine"], data.get("page", ""))


def tables(name: str, section: str = "") -> Iterator[MeasuredTable]:
    """Yield the tables of measurements in ``name``, a data file shipped with the package. If ``section`` is given,
    yield only the tables in that section.
    """
    for one in load(name)["tables"]:
        if section in ("", one["section"]):
            yield MeasuredTable(one["section"], one["title"], one["columns"], one["rows"])


def table(name: str, section: str, title: str = "") -> MeasuredTable:
    """Return the table of benchmark results with this section and title, from the data file
    ``name`` that ships with holdfast.
    """
    return next(one for one in tables(name, section) if one.title == title)
