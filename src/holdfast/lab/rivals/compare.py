"""Computes the statistics for comparing lock libraries, from the events recorded in a fault-injection
test. There is no I/O here.
"""

from __future__ import annotations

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
    """The number of turns that began while another process still believed that it held the lock."""
    lost_updates: int
    """The number of lost updates of a value in a plain file."""
    updates: int
    orphan_s: float
    """The longest time from the kill of a holder to the next turn. NaN if no holder was killed."""
    go_on_s: float
    """The longest time in which no process held the lock."""
    told: int
    """The number of holders that learned of a loss before or while they released the lock."""
    joined_unawares: int
    """The number of holders that shared the lock with another process and never learned of it."""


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
    found, holders = _Followed(), Holders()
    for event in events:
        began, ended = holders.follow(event)
        what = event["what"]
        if (what == "lost" and event["why"] in ("told", "deadline")) or (what == "left" and event.get("told")):
            found.told.add(event["id"])
        elif what == "killed":
            found.killed_at |= {one.key: event["at"] for one in ended}
        if began is not None:
            _begins(found, began, [one for one in holders.at(began.key) if one is not began])
    return found


def _begins(found: _Followed, began: Holding, others: list[Holding]) -> None:
    """Update the statistics in ``found`` for a process that has just acquired a lock; ``began``
    describes that acquisition.

    ``others`` are the processes that still held the lock at that moment. If there are any, count a
    case of overlapping holders.
    """
    found.turns += 1
    if (at := found.killed_at.pop(began.key, None)) is not None:
        found.orphans_s.append(began.own["at"] - at)
    if others:
        found.two_at_once += 1
        found.joined |= {one.id for one in others}
