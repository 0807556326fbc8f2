"""The figures of the fleet benchmark are correct for known histories."""

import math
from pathlib import Path
from typing import Any

from bench.fleet.history import Gap, Holding, gaps, holdings, owners_at, settled
from bench.fleet.journal import Journals
from holdfast.lab.history import Writer


def entry(at: float, what: str, who: str, **fields: Any) -> dict[str, Any]:
    return {"at": at, "what": what, "who": who, **fields}


def own(at: float, who: str, key: int = 7) -> dict[str, Any]:
    return entry(at, "own", who, key=key, id=f"{who} {key}")


def lost(at: float, who: str, key: int = 7) -> dict[str, Any]:
    return entry(at, "lost", who, key=key, id=f"{who} {key}")


def test_a_holding_lasts_from_its_beginning_to_its_end() -> None:
    found = holdings([own(1, "a"), lost(2, "a"), own(2, "b"), lost(3, "b"), own(4, "c")])
    assert found == [Holding("a", 7, 1, 2), Holding("b", 7, 2, 3), Holding("c", 7, 4, math.inf)]


def test_a_pause_ended_at_the_deadline_though_its_owner_tells_of_it_later() -> None:
    """Its line comes after the next owner's, with the time of the deadline in it."""
    assert holdings([own(1, "a"), own(4, "b"), lost(3.5, "a")])[0] == Holding("a", 7, 1, 3.5)


def test_who_was_killed_owned_until_then() -> None:
    found = holdings([own(1, "a"), own(1, "a", key=8), entry(2, "killed", "a"), own(2.5, "b")])
    assert {(one.key, one.end) for one in found if one.who == "a"} == {(7, 2), (8, 2)}


def test_how_long_nobody_owned_it() -> None:
    found = holdings([own(1, "a"), lost(2, "a"), own(2.5, "b")])
    assert gaps(found, [7, 8], 0.5, 4) == [Gap(7, 0.5, 1), Gap(7, 2, 2.5), Gap(8, 0.5, 4)]
    assert gaps(found, [7], 2.6, 4) == []


def test_it_has_settled_once_all_are_owned_by_one_each_for_good() -> None:
    entries = [own(1, "a", key=0), own(2, "a", key=1), lost(3, "a", key=1), own(5, "b", key=1)]
    assert settled(holdings(entries), range(2), {"a", "b"}, 0.5, even=True).settled_at == 5
    assert settled(holdings(entries[:2]), range(2), {"a", "b"}, 0.5, even=False).settled_at == 2
    assert math.isnan(settled(holdings(entries[:2]), range(2), {"a", "b"}, 0.5, even=True).settled_at)
    assert math.isnan(settled(holdings(entries[:3]), range(2), {"a", "b"}, 0.5, even=False).settled_at)


def test_what_two_claimed_at_once_is_counted_and_not_settled() -> None:
    found = holdings([own(1, "a", key=0), own(2, "b", key=0), lost(4, "a", key=0)])
    claims = settled(found, range(1), {"a", "b"}, 0, even=False)
    assert (claims.settled_at, claims.twice) == (4, 1)
    assert owners_at(found, 5) == {0: "b"}


def test_journals_are_read_by_and_by_and_a_line_that_was_cut_off_is_left(tmp_path: Path) -> None:
    one, journals = Writer(tmp_path, "a"), Journals(tmp_path)
    one("own", at=1.0, key=7, id="a 7")
    assert journals.news() == [own(1.0, "a")]
    with (tmp_path / "a.jsonl").open("ab") as file:
        file.write(b'{"at": 2.0, "wh')
    assert journals.news() == []
    with (tmp_path / "a.jsonl").open("ab") as file:
        file.write(b'at": "killed", "who": "a"}\n')
    assert journals.news() == [entry(2.0, "killed", "a")]
    assert len(journals.entries) == 2
