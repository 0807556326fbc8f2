"""The kinds of events that the source reports are those that the hooks know and the docstrings explain."""

import re
from typing import Any

import pytest

from holdfast.hooks import KINDS, Event, RouteEvent
from holdfast.hooks.route_event import ROUTE_KINDS
from tests.support import ROOT
from tests.support.lease_lives import LIFE


def source_of(folder: str) -> str:
    package = ROOT / "src" / "holdfast"
    files = [*(package / folder).rglob("*.py")]
    if folder == "core":
        files.append(package / "hooks" / "batches.py")  # it reports for `core.group_commit`
    return "".join(file.read_text() for file in files)


@pytest.mark.parametrize(
    ("folder", "call", "kinds"), [("core", r"\.report|life\.step", KINDS), ("routing", r"_events\.add", ROUTE_KINDS)]
)
def test_every_kind_that_is_reported_is_listed_and_none_else(folder: str, call: str, kinds: tuple[str, ...]) -> None:
    source = source_of(folder)
    reported = set(re.findall(rf'(?:{call})\(\s*"(\w+)"', source))
    assert reported
    assert reported - set(kinds) == set(), "add it to EventKind or RouteEventKind, or the metrics cannot count it"
    assert [kind for kind in kinds if f'"{kind}"' not in source] == [], "nothing reports it"


@pytest.mark.parametrize(("event", "kinds"), [(Event, KINDS), (RouteEvent, ROUTE_KINDS)])
def test_the_docstring_explains_every_kind(event: Any, kinds: tuple[str, ...]) -> None:
    assert set(re.findall(r"^ +(\w+)  +\w", event.__doc__, re.MULTILINE)) == set(kinds)


def test_the_docstring_says_where_each_kind_stands_in_a_life() -> None:
    assert set(re.findall(r"\w+", LIFE.pattern)) == set(KINDS)
