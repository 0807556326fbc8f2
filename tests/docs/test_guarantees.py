"""Each row of tests/FAULTS.md names tests that exist, and every engine has the most important rows."""

import ast
import functools
import re

import pytest

from tests.support import ROOT, engines

PAGE = (ROOT / "tests" / "FAULTS.md").read_text()
SECTIONS = re.split(r"^## ", PAGE, flags=re.MULTILINE)[1:]
ENGINES = {section.split()[0].strip(":"): section for section in SECTIONS}
LINK = re.compile(r'\[[^\]]+\]\(([\w/]+\.py) "(test_\w+)"\)')


def rows(section: str) -> list[list[str]]:
    """The cells of each row of a section's table, without its head."""
    lines = [line for line in section.splitlines() if line.startswith("|")]
    return [[cell.strip() for cell in line.strip("| ").split(" | ")] for line in lines[2:]]


@functools.cache
def names_in(path: str) -> set[str]:
    tree = ast.parse((ROOT / "tests" / path).read_text())
    return {node.name for node in ast.walk(tree) if isinstance(node, ast.FunctionDef)}


def engines_named(cell: str) -> set[str]:
    """Return the engines in the labels of a cell's links."""
    return {engine for label in re.findall(r"\[([^\]]+)\]\(", cell) for engine in label.split(", ")}


def is_kept(cell: str) -> bool:
    """Whether it names tests, and all of them are there."""
    named = LINK.findall(cell)
    return bool(named) and all(name in names_in(path) for path, name in named)


@pytest.mark.parametrize("row", [row for section in SECTIONS for row in rows(section)], ids=lambda row: row[0])
def test_every_row_is_kept_by_tests_that_there_are(row: list[str]) -> None:
    fault, holds, does_not, kept_by = row
    assert fault
    assert holds
    assert does_not
    assert is_kept(kept_by)


def test_every_engine_has_a_section() -> None:
    headings = {word.lower() for section in SECTIONS for word in re.findall(r"\w+", section.partition("\n")[0])}
    tested = {*engines.SHARED, *engines.DOCUMENT_STORES} - {"etcd_three", "pgbouncer"}
    assert {"s3" if name == "minio" else name for name in tested} <= headings


@pytest.mark.parametrize("engine", ["sqlite", "redis", "quorum", "zookeeper", "etcd", "postgres", "document"])
def test_every_engine_says_what_a_dead_holder_a_paused_one_and_a_lost_reply_do(engine: str) -> None:
    faults = [row[0] for row in rows(ENGINES["several"]) if engine in engines_named(row[3])]
    needed = {"holder killed", "holder paused", "waiter killed", "reply lost: put"} - (
        {"reply lost: put"} if engine == "sqlite" else set()  # no reply of a local file is lost
    )
    assert all(any(fault.startswith(one) for fault in faults) for one in needed)
