"""Checks that locks work again after a test has healed all injected faults.

Only fault-free periods are checked. One begins with a recorded ``calm`` event, and ends with the next fault, kill or
pause. In such a period, two rules apply:

* No request may hang: it must succeed, fail or be given up within a time limit. The wait counts from the request or
  from the start of the period, whichever is later. Requests of a killed process are exempt.
* A lock must not stay free for longer than that limit while processes are waiting for it. If they keep giving up and
  asking again, their waits are added together.

The limit is ``bound_s`` seconds, or the field ``progress_s`` of the test's ``start`` event if that is greater. It must
be long enough for any lease to expire, and for everyone in a queue to get a turn. For example, 10 waiters that each
hold the lock for 2 s need at least 20 s.

Each event takes O(1) time, except that a kill or the end of a fault-free period takes O(pending requests).
"""

from __future__ import annotations

from collections.abc import Iterable

from .. import history
from ..history import Event
from .holders import Holders, Name, text
from .verdict import Verdict

BOUND_S = 30.0
ENDS = history.ENDS | {"lost": "ask"}
DISTURBS = ("fault", "killed", "paused")


class _Watch:
    """A checker that reads a test's recorded events, and reports lock requests that waited longer than ``bound_s``
    seconds during a period without faults.
    """

    def __init__(self, bound_s: float) -> None:
        self.verdict = Verdict("progress")
        self.bound_s = bound_s
        self.longest_s = 0.0
        self.open: dict[tuple[str, Name], Event] = {}
        self.calm: Event | None = None
        # When each lock was last acquired, released, or given up on by a waiter. The check for stuck locks measures a
        # wait from this time at the earliest.
        self.changed: dict[Name, float] = {}
        # Maps each lock to the total number of seconds during which it was free even though a
        # process was waiting for it.
        self.vain_s: dict[Name, float] = {}

    def becomes_calm(self, calm: Event) -> None:
        """Note that a fault-injection test has healed all its faults. From now on, a request that waits longer than
        ``self.bound_s`` seconds is a violation.

        ``calm`` is the log entry that marks this moment.
        """
        self.calm = calm
        self.vain_s.clear()

    def calm_ends(self, at: float) -> None:
        """End a fault-free phase of a fault-injection test at the time ``at``. Report a test failure for each request
        that the server has left unanswered for too long.
        """
        for one in self.open.values():
            self.answered(one, at)
        self.calm = None

    def changes(self, key: Name, at: float) -> None:
        """Note that the lock ``key`` was acquired or became free at the time ``at``. That shows it is not stuck, so
        reset the timer that detects stuck locks.
        """
        self.changed[key] = at
        self.vain_s.pop(key, None)

    def gave_up(self, ask: Event, end: Event) -> None:
        """Record that a process in a test gave up waiting for a lock, even though the lock was free. ``ask`` and
        ``end`` are the log entries for the start and end of the wait.

        Such waits are added up per lock. Once the total exceeds ``self.bound_s`` seconds, report the lock as stuck.
        """
        if self.calm is None:
            return
        key, at, before_s = ask["key"], end["at"], self.vain_s.get(ask["key"], 0.0)
        vain_s = before_s + at - max(ask["at"], self.calm["at"], self.changed.get(key, 0.0))
        self.changed[key], self.vain_s[key] = at, vain_s
        if before_s <= self.bound_s < vain_s:
            self.verdict.add(
                "nobody got it",
                (
                    f"nobody got {text(key)} for {vain_s:.1f} s, although it was free, processes asked for it, "
                    "and no fault was active"
                ),
                ask,
                end,
            )

    def answered(self, begin: Event, at: float, *end: Event) -> None:
        """Record a violation if a request in a test waited more than ``self.bound_s`` seconds for its reply. Time
        during injected faults does not count.

        ``begin`` is the request's log entry, and ``at`` is when the wait ended. If a reply came, pass its log
        entry as a third argument.
        """
        if self.calm is None:
            return
        waited_s = at - max(begin["at"], self.calm["at"])
        if end:
            self.verdict.checked += 1
            self.longest_s = max(self.longest_s, waited_s)
        if waited_s > self.bound_s:
            verb = "called" if begin["what"] == "call" else "asked for"
            self.verdict.add(
                "no answer in time",
                f"{begin['who']} {verb} {text(begin['key'])}: there was {'an' if end else 'no'} answer after "
                f"{waited_s:.1f} s without faults; the limit is {self.bound_s:g} s",
                begin,
                *end,
            )


def check(events: Iterable[Event], bound_s: float = BOUND_S) -> Verdict:
    """Check, from a test's recorded ``events``, that each request for a lock was answered within ``bound_s`` seconds
    while no fault was in effect.
    """
    watch, holders, at = _Watch(bound_s), Holders(), 0.0
    for event in events:
        what, at = event["what"], event["at"]
        _, freed = holders.follow(event)
        for one in freed:
            watch.changes(one.key, at)
        if what == "start":
            watch.bound_s = max(bound_s, event.get("progress_s") or 0.0)
        elif what in ("ask", "call"):
            watch.open[what, event["id"]] = event
        elif what in ENDS:
            begin = watch.open.pop((ENDS[what], event["id"]), None)
            if begin is not None:
                watch.answered(begin, at, event)
            if what == "own":
                watch.changes(event["key"], at)
            elif what == "gave_up" and begin is not None and not holders.at(event["key"]):
                watch.gave_up(begin, event)
        elif what == "calm":
            if watch.calm is None:
                watch.becomes_calm(event)
        elif what in DISTURBS:
            watch.calm_ends(at)
            if what == "killed":
                watch.open = {id: one for id, one in watch.open.items() if one["who"] != event["who"]}
    watch.calm_ends(at)
    if watch.verdict.checked:
        watch.verdict.facts["longest_wait_in_calm_s"] = watch.longest_s
    return watch.verdict
