"""Loads the measured figures that come with holdfast, each with its command, machine and date."""

import functools
import json
from collections.abc import Iterator, Mapping
from importlib import resources
from typing import Any, NamedTuple, cast, override

type Number = float | list[float] | None


class FigureSource(NamedTuple):
    """The command and the machine that produced some figures, and the page that shows them."""

    made_by: str
    machine: str
    page: str = ""

    @override
    def __str__(self) -> str:
        return f"{self.made_by}: {self.machine}" + f" ({self.page})" * bool(self.page)


class MeasuredTable(NamedTuple):
    """A table of figures from the documentation."""

    section: str
    title: str
    columns: list[str]
    rows: Mapping[str, list[Number]]

    def figure(self, row: str, column: str) -> float | None:
        """Return the first number of a cell, which is its median, or None."""
        values = self.numbers(row, column)
        return values[0] if values else None

    def numbers(self, row: str, column: str) -> list[float]:
        """Return the numbers of a cell, such as a median and its range. A missing cell has none."""
        found = self.rows.get(row)
        value = found[self.columns.index(column)] if found and column in self.columns else None
        return value if isinstance(value, list) else [] if value is None else [value]


@functools.cache
def load(name: str) -> Mapping[str, Any]:
    """Load the package's JSON file ``name``."""
    text = resources.files("holdfast._commands.choose").joinpath("measured", f"{name}.json").read_text("utf-8")
    return cast(Mapping[str, Any], json.loads(text))


def source(name: str) -> FigureSource:
    data = load(name)
    return FigureSource(data["made_by"], data["machine"], data.get("page", ""))


def tables(name: str, section: str = "") -> Iterator[MeasuredTable]:
    """Yield the tables of the file ``name``, or only those in ``section``."""
    for table in load(name)["tables"]:
        if section in ("", table["section"]):
            yield MeasuredTable(table["section"], table["title"], table["columns"], table["rows"])


def table(name: str, section: str, title: str = "") -> MeasuredTable:
    return next(found for found in tables(name, section) if found.title == title)
