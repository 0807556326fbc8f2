"""The comparison with other libraries: its figures, and libraries that are not installed."""

import math
from typing import Any

import pytest

from holdfast.errors import Unsupported
from holdfast.lab.rivals import RIVALS, beside, compare
from holdfast.lab.storm.plan import FAULTS, StormPlan
from holdfast.lab.storm.targets import SITES

LOCK, FILE = "lock:counter", "file counter"


def turn(who: str, start: float, end: float | None, why: str = "released", told: bool = False) -> list[dict[str, Any]]:
    """One at the lock; without an end its holder was killed, or sleeps."""
    of = {"who": who, "key": LOCK, "id": f"{who}.{start}"}
    events = [{"at": start, "what": "ask", **of}, {"at": start, "what": "own", **of}]
    if end is not None:
        events.append({"at": end, "what": "lost", "why": why, **of})
        events.append({"at": end, "what": "left", "told": told, **of})
    return events


def figures(*events: dict[str, Any]) -> compare.RivalFigures:
    return compare.figures(sorted(events, key=lambda event: event["at"]), LOCK, FILE)


def test_turns_beside_another_are_counted_and_holders_who_were_never_told() -> None:
    found = figures(*turn("a", 1, 5), *turn("b", 2, 3), *turn("c", 4, 6, told=True), *turn("d", 7, 8))
    assert (found.turns, found.two_at_once, found.joined_unawares, found.told) == (4, 2, 1, 1)


def test_who_was_told_in_time_is_joined_by_nobody() -> None:
    found = figures(*turn("a", 1, 2, "told"), *turn("b", 3, 4, "deadline"), *turn("c", 5, 6))
    assert (found.two_at_once, found.told, found.joined_unawares) == (0, 2, 0)


def test_the_time_after_a_kill_counts_where_the_dead_held_the_lock() -> None:
    idle = {"at": 0.5, "what": "killed", "who": "z"}
    killed = {"at": 2.0, "what": "killed", "who": "a"}
    assert math.isnan(figures(idle, *turn("a", 1, 3)).orphan_s)
    found = figures(idle, *turn("a", 1, None), killed, *turn("b", 4.5, 5), *turn("c", 5.25, 6))
    assert (found.orphan_s, found.go_on_s) == (2.5, 2.5)


def test_updates_of_the_register_are_counted_and_those_that_were_lost() -> None:
    def incr(id: str, at: float, value: int, key: str = FILE) -> list[dict[str, Any]]:
        return [{"at": at, "what": "call", "who": "a", "op": "incr", "key": key, "id": id},
                {"at": at, "what": "done", "who": "a", "id": id, "value": value}]  # fmt: skip

    found = figures(*incr("1", 1, 1), *incr("2", 2, 1), *incr("3", 3, 2), *incr("4", 4, 2, "another"))
    assert (found.updates, found.lost_updates) == (3, 1)


def test_every_rival_has_a_place_and_is_harmed_only_in_ways_that_all_endure() -> None:
    assert {rival.engine for rival in RIVALS.values()} <= SITES.keys()
    assert set(beside.ENDURED) == FAULTS.keys() - {"evict", "flush"}


def test_a_rival_that_is_not_installed_says_its_package(monkeypatch: pytest.MonkeyPatch, tmp_path: Any) -> None:
    monkeypatch.setattr(beside, "find_spec", lambda name: None)
    plan = StormPlan(("counter",), (), 1.0, 2, 1)
    with pytest.raises(Unsupported, match=r"pottery needs the package pottery: pip install 'pottery'"):
        beside.beside(["pottery"], plan, 1.0, tmp_path, lambda: None, print, print)
