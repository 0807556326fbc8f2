"""Computes the figures of a storm's report from its history: successes, faults and waits."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from ..checkers.holders import Holders, Name, capacities, capacity
from ..history import Event

WINDOW_S = 0.1
"""The length of the time windows in which successes and failures are counted."""

SUCCESSES, TROUBLES = ("own", "done"), ("gave_up", "failed", "unknown")
WANTED = ("partition:",)
"""Prefixes of the locks that should always have a holder. Their hand-overs count even without an ``ask``."""

CAUSES = {
    "released": "the lock was released",
    "deadline": "the holder's lease expired",
    "told": "the holder learned that it had lost the lock",
    "killed": "the holder was killed",
}


def why(cause: str) -> str:
    return CAUSES.get(cause, f"it was {cause}")


class FaultSpan(NamedTuple):
    """An injected fault. ``end`` equals ``start`` if it is over at once."""

    kind: str
    of: str
    start: float
    end: float


class HeldSpan(NamedTuple):
    """The time during which a process held a lock, and why it ended."""

    who: str
    start: float
    end: float
    cause: str


class WaitSpan(NamedTuple):
    """The time during which a process waited for a lock. ``end`` is infinite if it never got it."""

    who: str
    start: float
    end: float


class HandOver(NamedTuple):
    """The time during which a lock was free and a process was waiting for it."""

    key: Name
    cause: str
    start: float
    end: float

    @property
    def length_s(self) -> float:
        return self.end - self.start


@dataclass(slots=True)
class ReportFigures:
    length_s: float = 0.0
    storm_s: float = 0.0
    """The time until all faults were healed."""
    successes: list[int] = field(default_factory=list[int])
    """The number of successful operations in each window of `WINDOW_S`."""
    troubles: list[int] = field(default_factory=list[int])
    """The same for unsuccessful operations, including those of unknown outcome."""
    faults: list[FaultSpan] = field(default_factory=list[FaultSpan])
    held: dict[Name, list[HeldSpan]] = field(default_factory=dict[Name, list[HeldSpan]])
    waited: dict[Name, list[WaitSpan]] = field(default_factory=dict[Name, list[WaitSpan]])
    hand_overs: list[HandOver] = field(default_factory=list[HandOver])

    @property
    def waits_s(self) -> list[float]:
        """How long each successful request for a lock waited, in seconds."""
        return [one.end - one.start for some in self.waited.values() for one in some if one.end < math.inf]

    def storm_windows(self) -> tuple[int, list[int]]:
        """Return the number of the first window with a success, and the successes by window from there to the calm."""
        first = next((number for number, count in enumerate(self.successes) if count), 0)
        return first, self.successes[first : math.ceil(self.storm_s / WINDOW_S)]

    def standstill(self) -> tuple[float, float]:
        """Return the start and length, in seconds, of the longest time in which no operation succeeded."""
        first, windows = self.storm_windows()
        longest = run = end = 0
        for number, count in enumerate(windows, first + 1):
            run = 0 if count else run + 1
            if run > longest:
                longest, end = run, number
        return (end - longest) * WINDOW_S, longest * WINDOW_S


def figures(events: Sequence[Event]) -> ReportFigures:
    """Compute the figures of ``events``, which must be sorted by time."""
    if not events:
        return ReportFigures()
    origin = float(events[0]["at"])
    found = ReportFigures(length_s=events[-1]["at"] - origin)
    calm = next((event["at"] for event in events if event["what"] == "calm"), events[-1]["at"])
    found.storm_s = calm - origin
    windows = int(found.length_s / WINDOW_S) + 1
    found.successes, found.troubles = [0] * windows, [0] * windows
    for event in events:
        counts = found.successes if event["what"] in SUCCESSES else found.troubles
        if event["what"] in SUCCESSES or event["what"] in TROUBLES:
            counts[int((event["at"] - origin) / WINDOW_S)] += 1
    found.faults = _faults(events, origin, calm - origin)
    _follow(events, origin, found)
    return found


def _faults(events: Iterable[Event], origin: float, calm: float) -> list[FaultSpan]:
    """Return the faults by start, in seconds since ``origin``. One that is never healed lasts until ``calm``."""
    open_: dict[tuple[str, str], float] = {}
    found: list[FaultSpan] = []
    for event in events:
        what, at = event["what"], event["at"] - origin
        if what in ("paused", "resumed"):
            kind, of = "pause", str(event["who"])
        elif what == "killed":
            kind, of = "kill", str(event["who"])
        elif what in ("fault", "healed"):
            kind, of = str(event["kind"]), str(event.get("of", ""))
        else:
            continue
        name = kind, of
        if what in ("healed", "resumed"):
            if name in open_:
                found.append(FaultSpan(kind, of, open_.pop(name), at))
        elif what == "fault" and (until := event.get("until")) is not None:
            found.append(FaultSpan(kind, of, at, until - origin))
        else:
            open_.setdefault(name, at)
    instant = {"step", "evict", "cut", "kill"}
    found += [FaultSpan(kind, of, at, at if kind in instant else max(at, calm)) for (kind, of), at in open_.items()]
    return sorted(found, key=lambda fault: fault.start)


def _follow(events: Sequence[Event], origin: float, found: ReportFigures) -> None:
    """Add the spans of waiting and holding, and the hand-overs, to ``found``."""
    holders, fits = Holders(), capacities(events[0])
    asks: dict[Name, Event] = {}
    # An `own` is sometimes recorded before its `ask`, which must not then count as waiting.
    given = set[Name]()
    free: dict[Name, tuple[float, str]] = {}
    for event in events:
        what, at = event["what"], event["at"] - origin
        began, ended = holders.follow(event)
        for one in ended:
            cause = "killed" if what == "killed" else str(event.get("why", "released"))
            found.held.setdefault(one.key, []).append(HeldSpan(one.who, one.own["at"] - origin, at, cause))
            if not holders.by_key[one.key] and capacity(fits, one.key) == 1:
                free[one.key] = at, cause
        if what == "ask":
            if event["id"] not in given and not holders.is_dying(event):
                asks[event["id"]] = event
        elif what == "gave_up":
            asks.pop(event["id"], None)
        elif what == "killed":
            asks = {id: ask for id, ask in asks.items() if ask["who"] != event["who"]}
        elif began is not None:
            given.add(began.id)
            ask = asks.pop(began.id, None)
            asked = 0.0 if ask is None else ask["at"] - origin
            since, cause = free.pop(began.key, (math.nan, ""))
            if ask is not None:
                found.waited.setdefault(began.key, []).append(WaitSpan(began.who, asked, at))
            if cause and (ask is not None or str(began.key).startswith(WANTED)):
                found.hand_overs.append(HandOver(began.key, cause, max(since, asked), at))
    for one in holders.all():
        found.held.setdefault(one.key, []).append(HeldSpan(one.who, one.own["at"] - origin, found.length_s, ""))
    for ask in asks.values():
        found.waited.setdefault(ask["key"], []).append(WaitSpan(ask["who"], ask["at"] - origin, math.inf))


class Moment(NamedTuple):
    """A few seconds of a storm that the report shows in detail."""

    title: str
    text: str
    key: Name
    start: float
    end: float
    events: tuple[Event, ...] = ()


def moments(found: ReportFigures, verdicts: Iterable[Mapping[str, Any]], origin: float, most: int = 6) -> list[Moment]:
    """Choose up to ``most`` moments: violations, then the slowest hand-over of each cause.

    Times are in seconds since ``origin``.
    """
    chosen: list[Moment] = []
    for verdict in verdicts:
        for violation in verdict["first"][:2]:
            events = tuple(violation["events"])
            key = next((event["key"] for event in events if "key" in event), None)
            if key is None or not verdict["promised"]:
                continue
            times = [event["at"] - origin for event in events]
            title = f"Violated: {violation['kind'] or verdict['checker']}"
            chosen.append(_around(title, violation["text"], key, min(times), max(times), events))
    by_cause: dict[str, HandOver] = {}
    for one in found.hand_overs:
        if one.cause not in by_cause or by_cause[one.cause].length_s < one.length_s:
            by_cause[one.cause] = one
    for cause, one in sorted(by_cause.items(), key=lambda item: -item[1].length_s):
        text = f"The hand-over began when {why(cause)}, and ended when the next holder had the lock."
        chosen.append(_around(f"Slowest hand-over when {why(cause)}", text, one.key, one.start, one.end))
    return chosen[:most]


def _around(title: str, text: str, key: Name, start: float, end: float, events: tuple[Event, ...] = ()) -> Moment:
    margin = max(0.02, (end - start) * 0.35)
    return Moment(title, text, key, max(0.0, start - margin), end + margin, events)
