"""Read the tables in bench/results, and where they were measured."""

import json
import re
from typing import NamedTuple

from bench.common import pages, shipped

MACHINE = re.compile(r"Python ([\d.]+), [^,]+, (\d+ cores[^,]*), \d{4}-")
"""Matches what `bench.common.machine` writes."""


class Machine(NamedTuple):
    """The Python and the processor of a measurement."""

    python: str
    processor: str

    @property
    def minor_version(self) -> str:
        return self.python.rpartition(".")[0]

    def __str__(self) -> str:
        processor = re.sub(r"\(R\)| Processor| @", "", self.processor)
        return f"Python {self.python}, {processor}"


def _place(page_name: str, place_name: str) -> str:
    text = (pages.FOLDER / f"{page_name}.md").read_text("utf-8")
    (place,) = (place for place in pages.PLACE.finditer(text) if place[2] == place_name)
    return place[0]


def table(page_name: str, place_name: str) -> str:
    """Return a table, as its bench wrote it."""
    lines = _place(page_name, place_name).splitlines(keepends=True)
    return "".join(line for line in lines if line.startswith("|"))


def rows(page_name: str, place_name: str) -> list[dict[str, str]]:
    """Return a table's rows, each with its cells by the titles of their columns."""
    lines = table(page_name, place_name).splitlines()
    titles, _rule, *body = ([cell.strip() for cell in line.split("|")[1:-1]] for line in lines)
    return [dict(zip(titles, cells, strict=True)) for cells in body]


def by_title(page_name: str, place_name: str) -> dict[str, dict[str, str]]:
    """Return a table's rows by their first cells."""
    # In the table of waiting, the first column is the same in all rows.
    return {row.get("strategy") or next(iter(row.values())): row for row in rows(page_name, place_name)}


def machines(page_name: str, place_name: str) -> list[Machine]:
    """Return the machines that a place names. Raises `ValueError` if it names none."""
    return _machines_in(_place(page_name, place_name))


def machines_of_deployments() -> list[Machine]:
    """Return the machines behind the table of deployments, which is made from the data of `holdfast choose`."""
    return _machines_in(json.loads((shipped.MEASURED / "deployments.json").read_text("utf-8"))["machine"])


def _machines_in(text: str) -> list[Machine]:
    found = [Machine(*fields) for fields in MACHINE.findall(text)]
    if not found:
        raise ValueError(f"this text does not say where it was measured: {text}")
    return found
