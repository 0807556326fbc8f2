"""Computes the figures of a storm's report from its history: successes, faults and waits."""

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from ..checkers.holders import Holders, Holding, Name, capacities, capacity
from ..history import Event

WINDOW_S = 0.1
"""The length of the time windows in which successes and failures are counted."""

SUCCESSES = ("own", "done")
TROUBLES = ("gave_up", "failed", "unknown")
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
        return [wait.end - wait.start for waits in self.waited.values() for wait in waits if wait.end < math.inf]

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
                longest = run
                end = number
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
    found.successes = [0] * windows
    found.troubles = [0] * windows
    for event in events:
        window = int((event["at"] - origin) / WINDOW_S)
        if event["what"] in SUCCESSES:
            found.successes[window] += 1
        elif event["what"] in TROUBLES:
            found.troubles[window] += 1
    found.faults = _faults(events, origin, calm - origin)
    spans = _Spans(events[0], origin, found)
    for event in events:
        spans.follow(event)
    spans.finish()
    return found


def _faults(events: Iterable[Event], origin: float, calm: float) -> list[FaultSpan]:
    """Return the faults by start, in seconds since ``origin``. One that is never healed lasts until ``calm``."""
    unhealed: dict[tuple[str, str], float] = {}
    found: list[FaultSpan] = []
    for event in events:
        what = event["what"]
        at = event["at"] - origin
        if what in ("paused", "resumed"):
            kind = "pause"
            of = str(event["who"])
        elif what == "killed":
            kind = "kill"
            of = str(event["who"])
        elif what in ("fault", "healed"):
            kind = str(event["kind"])
            of = str(event.get("of", ""))
        else:
            continue
        name = kind, of
        if what in ("healed", "resumed"):
            if name in unhealed:
                found.append(FaultSpan(kind, of, unhealed.pop(name), at))
        elif what == "fault" and (until := event.get("until")) is not None:
            found.append(FaultSpan(kind, of, at, until - origin))
        else:
            unhealed.setdefault(name, at)
    instant = {"step", "evict", "cut", "kill"}
    found += [FaultSpan(kind, of, at, at if kind in instant else max(at, calm)) for (kind, of), at in unhealed.items()]
    return sorted(found, key=lambda fault: fault.start)


class _Spans:
    """Adds the spans of waiting and holding, and the hand-overs, to the figures. Times count from ``origin``."""

    def __init__(self, start: Event, origin: float, found: ReportFigures) -> None:
        self._origin = origin
        self._found = found
        self._permits = capacities(start)
        self._holders = Holders()
        self._asks: dict[Name, Event] = {}
        # An `own` is sometimes recorded before its `ask`, which must not then count as waiting.
        self._answered: set[Name] = set()
        # For each free lock: since when, and why.
        self._free: dict[Name, tuple[float, str]] = {}

    def follow(self, event: Event) -> None:
        what = event["what"]
        at = event["at"] - self._origin
        began, ended = self._holders.follow(event)
        for holding in ended:
            self._ended(holding, at, "killed" if what == "killed" else str(event.get("why", "released")))
        if what == "ask":
            if event["id"] not in self._answered and not self._holders.is_dying(event):
                self._asks[event["id"]] = event
        elif what == "gave_up":
            self._asks.pop(event["id"], None)
        elif what == "killed":
            self._asks = {id: ask for id, ask in self._asks.items() if ask["who"] != event["who"]}
        elif began is not None:
            self._began(began, at)

    def finish(self) -> None:
        """Add the holds and waits that the history leaves open."""
        for holding in self._holders.all():
            self._add_held(holding, self._found.length_s, "")
        for ask in self._asks.values():
            wait = WaitSpan(ask["who"], ask["at"] - self._origin, math.inf)
            self._found.waited.setdefault(ask["key"], []).append(wait)

    def _began(self, holding: Holding, at: float) -> None:
        self._answered.add(holding.id)
        ask = self._asks.pop(holding.id, None)
        asked_at = 0.0 if ask is None else ask["at"] - self._origin
        if ask is not None:
            self._found.waited.setdefault(holding.key, []).append(WaitSpan(holding.who, asked_at, at))
        free_since, cause = self._free.pop(holding.key, (math.nan, ""))
        was_wanted = ask is not None or str(holding.key).startswith(WANTED)
        if cause and was_wanted:
            self._found.hand_overs.append(HandOver(holding.key, cause, max(free_since, asked_at), at))

    def _ended(self, holding: Holding, at: float, cause: str) -> None:
        self._add_held(holding, at, cause)
        if not self._holders.by_key[holding.key] and capacity(self._permits, holding.key) == 1:
            self._free[holding.key] = at, cause

    def _add_held(self, holding: Holding, end: float, cause: str) -> None:
        span = HeldSpan(holding.who, holding.own["at"] - self._origin, end, cause)
        self._found.held.setdefault(holding.key, []).append(span)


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
            chosen.append(_around(title, violation["text"], key, start=min(times), end=max(times), events=events))
    by_cause: dict[str, HandOver] = {}
    for hand_over in found.hand_overs:
        if hand_over.cause not in by_cause or by_cause[hand_over.cause].length_s < hand_over.length_s:
            by_cause[hand_over.cause] = hand_over
    for cause, hand_over in sorted(by_cause.items(), key=lambda item: -item[1].length_s):
        text = f"The hand-over began when {why(cause)}, and ended when the next holder had the lock."
        title = f"Slowest hand-over when {why(cause)}"
        chosen.append(_around(title, text, hand_over.key, start=hand_over.start, end=hand_over.end))
    return chosen[:most]


def _around(title: str, text: str, key: Name, *, start: float, end: float, events: tuple[Event, ...] = ()) -> Moment:
    margin = max(0.02, (end - start) * 0.35)
    return Moment(title, text, key, max(0.0, start - margin), end + margin, events)
