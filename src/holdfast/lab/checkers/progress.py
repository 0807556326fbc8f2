"""Check that after ``calm``, when all faults are healed, every request is answered within ``bound_s``, and locks are
acquired.

The time of a request counts from its beginning or from the calm, whichever is later. A killed process needs no answer.
A fault, a kill or a pause ends the calm. Giving up is an answer, but no progress: it is also a violation if a free key
is requested for longer than the bound in all, and nobody gets it.

The bound is the greater of ``bound_s`` and ``progress_s`` of the ``start`` event. It must be at least the longest
lease, and the longest queue times the longest critical section. An event costs O(1). A kill, and the end of a calm,
cost as much as there are open requests.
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
        # Maps each lock to the last time at which it was acquired, became free, or a process gave up waiting for it.
        # Only waiting after that time is added to `vain_s` below.
        self.changed: dict[Name, float] = {}
        # Maps each lock to the total number of seconds during which it was free even though a
        # process was waiting for it.
        self.vain_s: dict[Name, float] = {}

    def becomes_calm(self, calm: Event) -> None:
        """Record that all injected faults have ended, and start timing how long lock requests wait. ``calm`` is the
        event that marks this moment in the test's history.
        """
        self.calm = calm
        self.vain_s.clear()

    def calm_ends(self, at: float) -> None:
        """Record that a fault-free ("calm") period of the test ends at the time ``at``,
        because a new fault is injected.

        Report a violation for each pending lock request that has already waited too long during this period.
        """
        for one in self.open.values():
            self.answered(one, at)
        self.calm = None

    def changes(self, key: Name, at: float) -> None:
        """Record that the lock ``key`` was acquired or became free at the time ``at``. Reset the timer that measures
        how long clients have been requesting it without success.
        """
        self.changed[key] = at
        self.vain_s.pop(key, None)

    def gave_up(self, ask: Event, end: Event) -> None:
        """Record that a process gave up waiting for a lock.

        Report a violation if processes have been requesting this lock for too long while it was
        free, and none of them got it.
        """
        # `ask` is the recorded event in which a process requested the lock, and `end` the one
        # in which it gave up waiting.
        if self.calm is None:
            return
        key, at, before_s = ask["key"], end["at"], self.vain_s.get(ask["key"], 0.0)
        vain_s = before_s + at - max(ask["at"], self.calm["at"], self.changed.get(key, 0.0))
        self.changed[key], self.vain_s[key] = at, vain_s
        if before_s <= self.bound_s < vain_s:
            self.verdict.add(
                "nobody got it",
                f"{text(key)} was free and requested for {vain_s:.1f} s without faults, and nobody got it",
                ask,
                end,
            )

    def answered(self, begin: Event, at: float, *end: Event) -> None:
        """Check how long a recorded request waited for its answer. Report a violation if it waited too long after all
        injected faults had ended.
        """
        # `begin` and `end` are the events that record the request and its answer in the test's history. `end` is
        # omitted if no answer came. The request waited at least until the time `at`.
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
    # Times at which a fault is in effect do not count.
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
