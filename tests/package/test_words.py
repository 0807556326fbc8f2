"""The sources use the terms of the glossary in docs/project/architecture.md, and have no banners."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
FOLDERS = ("src/holdfast", "simulator", "tools", "bench")

GAP = r"""[\s#"]+(?:f")?"""
"""What may stand between two words: also the end of a line in a comment, or between the parts of a string."""

UNWANTED = [
    re.compile(rf"lock(?<!\wlock){GAP}(?:server|request)s?\b(?! =|\.\w|\()"),
    re.compile(rf"stored(?<!\wstored){GAP}values?\b(?! =|\.\w|\()"),
    re.compile(r"# the following (?:methods|functions|properties|tests|code)\b"),
]
LUA_COMMENT = re.compile(r"-- .*")


def unwanted(source: str) -> list[tuple[int, str]]:
    source = LUA_COMMENT.sub("", source).lower()
    return [(source.count("\n", 0, found.start()) + 1, found[0]) for one in UNWANTED for found in one.finditer(source)]


def test_no_source_has_a_retired_term_or_a_banner() -> None:
    paths = [path for folder in FOLDERS for path in (ROOT / folder).rglob("*.py")]
    assert len(paths) > 100
    found = [
        f"{path.relative_to(ROOT)}:{line}: {words!r}"
        for path in paths
        for line, words in unwanted(path.read_text("utf-8"))
    ]
    assert not found, "write engine, claim or cell, and delete comments that announce the next methods"


@pytest.mark.parametrize(
    ("source", "line"),
    [
        ('x = 1\n"""Ask the lock server."""', 2),
        ("# Withdraw the lock\n# requests.", 1),
        ('("the stored "\n f"value {name}")', 1),
        ("\n\n# The following methods acquire locks.", 3),
    ],
)
def test_a_term_is_found_also_across_lines(source: str, line: int) -> None:
    assert [at for at, _ in unwanted(source)] == [line]
