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

from collections.abc import Iterable

from .. import history
from ..history import Event
from .holders import Holders, Name, text
from .verdict import Verdict

BOUND_S = 30.0
ENDS = history.ENDS | {"lost": "ask"}
DISTURBS = ("fault", "killed", "paused")


class _Watch:
    """The pending requests of a history, and how long they wait in calm periods."""

    def __init__(self, bound_s: float) -> None:
        self.verdict = Verdict("progress")
        self.bound_s = bound_s
        self.longest_s = 0.0
        self.open: dict[tuple[str, Name], Event] = {}
        self.calm: Event | None = None
        # When each lock was last acquired, freed or given up on. A wait in vain counts from then at the earliest.
        self.changed: dict[Name, float] = {}
        # For how long each lock was free although a process waited for it.
        self.free_s: dict[Name, float] = {}

    def becomes_calm(self, calm: Event) -> None:
        self.calm = calm
        self.free_s.clear()

    def calm_ends(self, at: float) -> None:
        for request in self.open.values():
            self.answered(request, at)
        self.calm = None

    def changes(self, key: Name, at: float) -> None:
        self.changed[key] = at
        self.free_s.pop(key, None)

    def gave_up(self, ask: Event, end: Event) -> None:
        """Add a wait for a free lock to its total, and report the lock once that exceeds the bound."""
        if self.calm is None:
            return
        key = ask["key"]
        at = end["at"]
        before_s = self.free_s.get(ask["key"], 0.0)
        free_s = before_s + at - max(ask["at"], self.calm["at"], self.changed.get(key, 0.0))
        self.changed[key] = at
        self.free_s[key] = free_s
        if before_s <= self.bound_s < free_s:
            self.verdict.add(
                "nobody got it",
                (
                    f"nobody got {text(key)} for {free_s:.1f} s, although it was free, processes asked for it, "
                    "and no fault was active"
                ),
                ask,
                end,
            )

    def answered(self, begin: Event, at: float, *end: Event) -> None:
        """Report a request that has waited too long in calm by ``at``. ``end`` is its answer, if one came."""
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
    """Check that each request was answered within ``bound_s`` while no fault was in effect."""
    watch = _Watch(bound_s)
    holders = Holders()
    at = 0.0
    for event in events:
        what = event["what"]
        at = event["at"]
        _, freed = holders.follow(event)
        for holding in freed:
            watch.changes(holding.key, at)
        if what == "start":
            watch.bound_s = max(bound_s, event.get("progress_s") or 0.0)
        elif what in ("ask", "call") and not holders.is_dying(event):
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
                watch.open = {id: request for id, request in watch.open.items() if request["who"] != event["who"]}
    watch.calm_ends(at)
    if watch.verdict.checked:
        watch.verdict.facts["longest_wait_in_calm_s"] = watch.longest_s
    return watch.verdict
