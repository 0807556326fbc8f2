"""Computes the statistics for comparing lock libraries, from the events recorded in a fault-injection
test. There is no I/O here.
"""

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from ..checkers import writes
from ..checkers.holders import Holders, Holding, Name
from ..checkers.owners import gaps
from ..history import Event, of_keys


@dataclass(frozen=True, slots=True)
class RivalFigures:
    """The results of a fault-injection test for one of the lock libraries being compared, such as how often two
    processes held the lock at once.
    """

    turns: int
    two_at_once: int
    """How many times a process acquired the lock while another process still believed that it held the lock."""
    lost_updates: int
    """How many increments of the test's shared counter were lost. The counter is kept in an ordinary file,
    protected only by the lock.
    """
    updates: int
    orphan_s: float
    """The longest time, in seconds, from killing the lock's holder until another process acquired the lock.
    NaN if no holder was killed.
    """
    go_on_s: float
    """The longest gap between two successive holders of the lock during the test, in seconds."""
    told: int
    """How many times a holder found out that it had lost the lock, at the latest when it tried to release it."""
    joined_unawares: int
    """How many times a second process acquired the lock while the first holder still used it, and the
    first holder never found out.
    """


@dataclass(slots=True)
class _Followed:
    turns: int = 0
    joined: set[Name] = field(default_factory=set[Name])
    two_at_once: int = 0
    told: set[Name] = field(default_factory=set[Name])
    killed_at: dict[Name, float] = field(default_factory=dict[Name, float])
    orphans_s: list[float] = field(default_factory=list[float])


def figures(events: Sequence[Event], key: str, register: str) -> RivalFigures:
    """Compute the metrics by which lock libraries are compared, such as the number of lost updates, from the
    recorded events of one test.

    ``key`` is the name of the lock, and ``register`` is the name of the value that the lock protects.
    """
    ours = [event for event in events if event.get("key", key) == key]
    found = _follow(ours)
    lost = writes.check(of_keys(events, register.__eq__))
    return RivalFigures(
        turns=found.turns,
        two_at_once=found.two_at_once,
        lost_updates=lost.counts["lost update"],
        updates=sum(event["what"] == "call" and event["key"] == register for event in events),
        orphan_s=max(found.orphans_s, default=math.nan),
        go_on_s=max((gap.end - gap.start for gap in gaps(ours) if gap.end < math.inf), default=0.0),
        told=len(found.told),
        joined_unawares=len(found.joined - found.told),
    )


def _follow(events: Iterable[Event]) -> _Followed:
    """Replay a test's recorded events, and count how often a lock was acquired, lost, or
    held by two processes at once.
    """
    found = _Followed()
    holders = Holders()
    for event in events:
        began, ended = holders.follow(event)
        what = event["what"]
        was_told_while_holding = what == "lost" and event["why"] in ("told", "deadline")
        was_told_at_release = what == "left" and event.get("told")
        if was_told_while_holding or was_told_at_release:
            found.told.add(event["id"])
        elif what == "killed":
            found.killed_at |= {holding.key: event["at"] for holding in ended}
        if began is not None:
            _begins(found, began, [holding for holding in holders.at(began.key) if holding is not began])
    return found


def _begins(found: _Followed, began: Holding, others: list[Holding]) -> None:
    """Count the lock acquisition ``began`` in ``found``, the statistics of a fault-injection test.

    ``others`` are the processes that still held the lock at that moment. If there are any, also count a
    violation of mutual exclusion.
    """
    found.turns += 1
    if (at := found.killed_at.pop(began.key, None)) is not None:
        found.orphans_s.append(began.own["at"] - at)
    if others:
        found.two_at_once += 1
        found.joined |= {holding.id for holding in others}
