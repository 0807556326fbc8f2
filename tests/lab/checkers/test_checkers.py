"""The checkers accept correct histories, and name each violation."""

from collections.abc import Callable, Sequence

import pytest

from holdfast.lab import history
from holdfast.lab.checkers import (
    CHECKERS,
    Verdict,
    admission,
    fairness,
    orphans,
    owners,
    progress,
    tokens,
    wellformed,
    writes,
)
from holdfast.lab.checkers.verdict import SHOWN
from holdfast.lab.history import Event
from tests.support.histories import LOCK, proof, story

type Check = Callable[[Sequence[Event]], Verdict]

GOOD: dict[str, tuple[Check, str, dict[str, object]]] = {
    "a lock handed on": (admission.check, LOCK, {}),
    "as many permits as there are": (
        admission.check,
        "1 a own s 1 token=1\n1 b own s 2 token=2\n2 a lost s 1\n3 c own s 3 token=3",
        {"capacity": {"s": 2}},
    ),
    "readers together, and then a writer": (
        admission.check,
        "1 a ask r 1 weight=1\n1 b own r 2 weight=1\n1 a own r 1\n2 a lost r 1\n2 b lost r 2\n3 c own r 3 weight=10",
        {"capacity": 10},
    ),
    "a kill ends what its victim had": (admission.check, "1 a own k 1\n2 a killed\n3 b own k 2", {}),
    "what was told while it died does not count": (
        admission.check,
        "2 a killed until=3\n2.5 a own k 1\n4 b own k 2",
        {},
    ),
    "what was asked while it died needs no answer": (
        progress.check,
        "2 a killed until=3\n2.5 a ask k 1\n4 n calm\n50 n end",
        {},
    ),
    "a lease that was over when the acquire returned was never held": (
        admission.check,
        "1 a lost k 1 why=deadline\n2 a own k 1\n3 b own k 2",
        {},
    ),
    "one ends in the moment in which another begins": (
        admission.check,
        "1 a own k 1\n2 b own k 2\n2 a lost k 1 why=deadline",
        {},
    ),
    "tokens rise, with gaps": (tokens.check, LOCK, {}),
    "permits that are told in another order": (
        tokens.check,
        "1 a ask s 1\n1 b ask s 2\n2 b own s 2 token=2\n3 a own s 1 token=1",
        {"capacity": 2},
    ),
    "tokens of each key are its own": (tokens.check, "1 a own k 1 token=9\n1 a own l 2 token=1", {}),
    "first come, first served": (fairness.check, LOCK, {}),
    "who gave up is passed": (
        fairness.check,
        "1 a own k 1\n2 b ask k 2\n2.1 b queued k 2\n3 c ask k 3\n4 b gave_up k 2\n5 a lost k 1\n6 c own k 3",
        {},
    ),
    "who lost its place joins the end": (
        fairness.check,
        "1 a ask k 1\n1.1 a queued k 1 token=1\n2 b ask k 2\n3 b own k 2 token=2\n4 b lost k 2\n5 a own k 1 token=3",
        {},
    ),
    "two that asked at once": (
        fairness.check,
        "1 a ask k 1\n1.1 b ask k 2\n1.2 a queued k 1\n3 b own k 2\n4 b lost k 2\n5 a own k 1",
        {},
    ),
    "a permit told later than the next one's": (
        fairness.check,
        "1 a ask s 1\n1.1 a queued s 1\n1.2 b ask s 2\n3 b own s 2\n4 a own s 1",
        {"capacity": 2},
    ),
    "what still stands is still held": (
        orphans.check,
        "1 a own k 1 token=5\n2 b ask k 2\n3 n final k of=claims value=[5,6]",
        {},
    ),
    "all was given back": (orphans.check, LOCK, {}),
    "who waits is served": (progress.check, LOCK, {}),
    "long waits in a storm do not count": (
        progress.check,
        "1 a ask k 1\n2 n fault cut\n900 n calm\n910 a own k 1",
        {},
    ),
    "a fault ends the calm": (progress.check, "1 n calm\n2 a ask k 1\n3 n fault cut\n900 n calm\n910 a own k 1", {}),
    "who was killed needs no answer": (
        progress.check,
        """1 n calm
        2 a ask k 1
        2 a call get c 1
        2.1 b ask k 2
        2.2 b own k 2
        3 a killed
        4 n calm
        900 n note text=x""",
        {},
    ),
    "in vain, one after another, yet got in between": (
        progress.check,
        """1 n calm
        2 a ask k 1
        22 a gave_up k 1
        22 b ask k 2
        23 b own k 2
        24 b lost k 2
        24 a ask k 3
        44 a gave_up k 3""",
        {},
    ),
    "in vain, but for most of the time since somebody had it": (
        progress.check,
        """1 n calm
        1.5 b own k 1
        5 c ask k 2
        30 b lost k 1
        31 d ask k 3
        34 c gave_up k 2
        50 d gave_up k 3""",
        {},
    ),
    "in vain for a short time": (progress.check, "1 n calm\n2 a ask k 1\n9 a gave_up k 1\n99 n note text=x", {}),
    "in vain, since somebody has it": (
        progress.check,
        """1 a ask k 1
        1 a own k 1
        2 n calm
        3 b ask k 2
        23 b gave_up k 2
        23 b ask k 3
        43 b gave_up k 3""",
        {},
    ),
    "a leader after another": (
        owners.check,
        "1 a own p 1 token=1\n2 a killed\n5 b own p 2 token=2\n5 b own q 3 token=2",
        {},
    ),
    "a counter, with one of unknown outcome": (
        writes.check,
        """1 a call incr n 1
        2 a done 1 value=1
        3 b call incr n 2
        3 b killed
        4 c call incr n 3
        5 c refused 3
        6 n final n of=counter value=2""",
        {},
    ),
    "a set": (
        writes.check,
        """1 a call add s 1 value=x
        2 a call add s 2 value=y
        3 b call read s 3
        4 a done 1
        5 b done 3 value=["x"]
        5 c call add s 4 value=z
        6 a unknown 2
        6 b call read s 5
        7 c done 4
        8 b done 5 value=["x"]
        9 n final s of=set value=["x","y","z"]""",
        {},
    ),
    "a whole history": (wellformed.check, LOCK, {}),
}

BAD: dict[str, tuple[Check, str, dict[str, object], str, list[tuple[str, object]]]] = {
    "two at once": (
        admission.check,
        "1 a own k 1\n2 b own k 2\n3 a lost k 1",
        {},
        "two at once",
        [("own", 1), ("own", 2)],
    ),
    "one permit too many": (
        admission.check,
        "1 a own s 1\n1 b own s 2\n2 c own s 3",
        {"capacity": {"s": 2}},
        "two at once",
        [("own", 1), ("own", 2), ("own", 3)],
    ),
    "a reader beside a writer": (
        admission.check,
        "1 a ask r 1 weight=10\n2 a own r 1\n3 b own r 2 weight=1",
        {"capacity": 10},
        "two at once",
        [("own", 1), ("own", 2)],
    ),
    "a pause is no end": (
        admission.check,
        "1 a own k 1\n2 a paused\n3 b own k 2",
        {},
        "two at once",
        [("own", 1), ("own", 2)],
    ),
    "told after its process was started again": (
        admission.check,
        "1 a killed until=2\n3 a own k 1\n4 b own k 2",
        {},
        "two at once",
        [("own", 1), ("own", 2)],
    ),
    "a token fell": (
        tokens.check,
        "1 a own k 1 token=5\n2 a lost k 1\n3 b own k 2 token=4",
        {},
        "token fell",
        [("own", 1), ("own", 2)],
    ),
    "permits' tokens begin again": (
        tokens.check,
        "1 a own s 1 token=5\n2 a lost s 1\n3 b ask s 2\n4 b own s 2 token=1",
        {"capacity": 2},
        "token fell",
        [("own", 1), ("own", 2)],
    ),
    "one token twice": (
        tokens.check,
        "1 a ask s 1\n1 b ask s 2\n2 a own s 1 token=5\n2 b own s 2 token=5",
        {"capacity": 2},
        "token twice",
        [("own", 1), ("own", 2)],
    ),
    "overtaken": (
        fairness.check,
        "1 a ask k 1\n1.1 a queued k 1 token=1\n2 b ask k 2\n3 b own k 2 token=2\n4 b lost k 2\n5 a own k 1 token=1",
        {},
        "overtaken",
        [("queued", 1), ("own", 2), ("own", 1)],
    ),
    "a writer overtaken by readers": (
        fairness.check,
        "1 w ask r 1 weight=2\n1.1 w queued r 1\n2 a ask r 2\n3 a own r 2\n4 a lost r 2\n5 w own r 1",
        {"capacity": 2},
        "overtaken",
        [("queued", 1), ("own", 2), ("own", 1)],
    ),
    "overtaken by two that leave no room together": (
        fairness.check,
        """1 a ask s 1
        1.1 a queued s 1
        2 b ask s 2
        2 c ask s 3
        3 b own s 2
        4 c own s 3
        5 c lost s 3
        6 a own s 1""",
        {"capacity": 2},
        "overtaken",
        [("queued", 1), ("own", 2), ("own", 3), ("own", 1)],
    ),
    "what was given back stands": (
        orphans.check,
        "1 a own k 1 token=5\n2 a lost k 1\n3 n final k of=claims value=[5]",
        {},
        "orphan",
        [("own", 1), ("final", "k")],
    ),
    "what one asked for while it died stands": (
        orphans.check,
        '1 a killed until=2\n1.5 a ask k 1\n3 n final k of=claims value=[{"token":5}]',
        {},
        "orphan",
        [("final", "k")],
    ),
    "asked after its process was started again": (
        progress.check,
        "1 a killed until=2\n3 a ask k 1\n4 n calm\n50 n end",
        {},
        "no answer in time",
        [("ask", 1)],
    ),
    "what a killed one asked for stands": (
        orphans.check,
        '1 a ask k 1\n2 a killed\n3 n final k of=claims value=[{"token":5}]',
        {},
        "orphan",
        [("final", "k")],
    ),
    "one is held, and two stand": (
        orphans.check,
        "1 a own k 1 token=5\n3 n final k of=claims value=[5,5]",
        {},
        "orphan",
        [("own", 1), ("final", "k")],
    ),
    "one is asked for, and two stand": (
        orphans.check,
        "1 a ask k 1\n3 n final k of=claims value=[5,6]",
        {},
        "orphan",
        [("final", "k")],
    ),
    "never served": (
        progress.check,
        "1 a ask k 1\n2 n calm\n50 n note text=x",
        {},
        "no answer in time",
        [("ask", 1)],
    ),
    "served late": (
        progress.check,
        "1 a ask k 1\n2 n calm\n50 a own k 1",
        {},
        "no answer in time",
        [("ask", 1), ("own", 1)],
    ),
    "a call without an answer": (
        progress.check,
        "1 n calm\n2 a call put c 1\n50 n note text=x",
        {},
        "no answer in time",
        [("call", 1)],
    ),
    "all give up": (
        progress.check,
        "1 n calm\n2 a ask k 1\n3 b ask k 2\n22 a gave_up k 1\n23 b gave_up k 2\n23 a ask k 3\n35 a gave_up k 3",
        {},
        "nobody got it",
        [("ask", 3), ("gave_up", 3)],
    ),
    "two owners": (owners.check, "1 a own p 1\n2 b own p 2", {}, "two owners", [("own", 1), ("own", 2)]),
    "two owners of one token, one after the other": (
        owners.check,
        "1 a own p 1 token=5\n2 a lost p 1\n3 b own p 2 token=5",
        {},
        "two owners of one token",
        [("own", 1), ("own", 2)],
    ),
    "a counter that lost one": (
        writes.check,
        "1 a call incr n 1\n2 a done 1\n3 a call incr n 2\n4 a done 2\n5 n final n of=counter value=1",
        {},
        "lost",
        [("final", "n")],
    ),
    "two wrote one number": (
        writes.check,
        "1 a call incr n 1\n1 b call incr n 2\n2 a done 1 value=1\n3 b done 2 value=1",
        {},
        "lost update",
        [("done", 1), ("done", 2)],
    ),
    "a counter raised by nobody": (
        writes.check,
        "1 a call incr n 1\n2 a refused 1\n5 n final n of=counter value=1",
        {},
        "unexpected",
        [("final", "n")],
    ),
    "an element lost": (
        writes.check,
        "1 a call add s 1 value=x\n2 a done 1\n3 n final s of=set value=[]",
        {},
        "lost",
        [("call", 1), ("done", 1), ("final", "s")],
    ),
    "an element seen late": (
        writes.check,
        '1 a call add s 1 value=x\n2 a done 1\n3 b call read s 2\n4 b done 2 value=[]\n5 n final s of=set value=["x"]',
        {},
        "stale",
        [("done", 1), ("call", 2), ("done", 2)],
    ),
    "an element twice": (
        writes.check,
        '1 a call add s 1 value=x\n2 a done 1\n3 n final s of=set value=["x","x"]',
        {},
        "duplicate",
        [("final", "s")],
    ),
    "an element that nobody added": (
        writes.check,
        '1 n final s of=set value=["x"]',
        {},
        "unexpected",
        [("final", "s")],
    ),
    "an element that was there before anyone added it": (
        writes.check,
        '1 b call read s 1\n2 b done 1 value=["x"]\n3 a call add s 2 value=x\n4 a done 2',
        {},
        "unexpected",
        [("done", 1)],
    ),
    "an element whose add was refused": (
        writes.check,
        '1 a call add s 1 value=x\n2 a refused 1\n3 n final s of=set value=["x"]',
        {},
        "unexpected",
        [("refused", 1), ("final", "s")],
    ),
    "an id used twice": (wellformed.check, "1 a ask k 1\n2 b ask l 1", {}, "id twice", [("ask", 1), ("ask", 1)]),
    "two ends": (
        wellformed.check,
        "1 a call put c 1\n2 a done 1\n3 a unknown 1",
        {},
        "two ends",
        [("done", 1), ("unknown", 1)],
    ),
    "an end of nothing": (wellformed.check, "1 a lost k 1", {}, "no beginning", [("lost", 1)]),
}


@pytest.mark.parametrize("name", GOOD)
def test_what_is_right_passes(name: str) -> None:
    checker, text, start = GOOD[name]
    verdict = checker(history.by_time(story(text, **start)))
    assert verdict.ok, verdict.violations
    assert verdict.checked or "token" not in name  # what was not looked at proves nothing


@pytest.mark.parametrize("name", BAD)
def test_what_is_wrong_is_named_with_its_events(name: str) -> None:
    checker, text, start, kind, events = BAD[name]
    verdict = checker(history.by_time(story(text, **start)))
    assert dict(verdict.counts) == {kind: 1}, verdict.violations
    assert proof(verdict) == events
    assert not verdict.ok


@pytest.mark.parametrize("name", [name for name in CHECKERS if name != "wellformed"])
def test_a_checker_has_nothing_to_say_of_what_is_not_its_matter(name: str) -> None:
    verdict = CHECKERS[name](story("1 a paused\n2 a resumed\n3 n fault cut\n4 n healed cut"))
    assert (verdict.ok, verdict.checked, verdict.violations) == (True, 0, [])


def test_time_without_an_owner_is_told_and_listed() -> None:
    events = story("1 a own p 1 token=1\n2 a lost p 1\n5 b own p 2 token=2\n6 b killed\n6 c own q 3 token=1")
    assert owners.check(events).facts == {"longest_without_owner_s": 3, "without_owner_s": 4}
    assert list(owners.gaps(events)) == [("p", 2, 5), ("p", 6, float("inf"))]


def test_the_length_of_an_overlap_is_told() -> None:
    events = story("1 a own k 1\n2 b own k 2\n4 a lost k 1\n5 b lost k 2")
    assert admission.check(events).facts == {"longest_ended_overlap_s": 2}


def test_of_very_many_violations_the_first_are_kept_and_all_counted() -> None:
    lines = [f"{number} a own k {number}" for number in range(1, 3 * SHOWN)]
    verdict = owners.check(story("\n".join(lines)))
    assert len(verdict.violations) == SHOWN
    assert verdict.counts.total() == 3 * SHOWN - 2
