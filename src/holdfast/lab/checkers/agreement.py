"""Checks that clients and their engine agree once the faults have stopped.

After ``calm``, an observer records the queues again and again (``seen``), and each process records what it believes
about its own claims (``believes``). The two are never taken at the same instant, so one difference proves nothing. A
violation is the *same* difference, about the same claim, in every look for longer than a bound:

* ``agree_s`` of the ``start`` event, for most of them. It must be long enough for a lease to expire and for a client
  to connect again. ``agree_s_of`` gives other bounds to keys with longer leases.
* ``wake_s``, for a waiter that has been admitted and does not know it. This counts from ``agree_s`` after ``calm``,
  because a fault may have cost the waiter its signal.

Time counts only while both sides are seen to run: from one look to the next with a new report of the process, and at
most `STEP_S` of it. Each bound also grows by the time of `REQUESTS` requests, as slow as the slowest of those looks.
So a busy machine makes the check slower, and does not make it fail.

At any time, also during faults, `acquire()` must not return a lease that has ended: see `ended_leases`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any, NamedTuple

from ...core import turnstile as rule
from ..history import Event
from .ended_leases import EndedLeases
from .holders import Name, capacities, capacity, text
from .progress import DISTURBS
from .verdict import Verdict

AGREE_S, WAKE_S = 30.0, 2.0
"""The bounds for a history whose ``start`` event states none."""

STEP_S = 0.5
"""The most that one look adds to the age of a difference."""

REQUESTS = 10
"""How many requests a process may need to settle a difference. A candidate makes several before it leads."""

OVERSLEPT = "overslept"

TEXTS = {
    "held in vain": "{who} believed that it held {key}, and the engine did not",
    "another token": "{who} held {key} with another token than the engine's",
    "not in the queue": "{who} waited for {key}, and was not in its queue",
    OVERSLEPT: "{who} went on waiting for {key}, although the engine had admitted it",
    "unknown claim": "the queue of {key} had a claim of {who}, of which {who} knew nothing",
    "not admitted": "the claim of {who} on {key} fitted, and was not admitted",
    "not in its group": "{who} had joined {key}, and was not among its members",
}


class Difference(NamedTuple):
    """One thing on which a process and the engine differ. ``about`` is the id of a claim or of an ``ask``."""

    kind: str
    who: str
    about: Name


@dataclass(slots=True)
class _Age:
    """How long a difference has lasted, with the first and the latest look that counted."""

    first: Event
    latest: Event
    counted_s: float = 0.0
    slowest_s: float = 0.0
    reported: bool = False


class _Comparison:
    """What each process wants and believes, and the differences from the engine's queues that last."""

    def __init__(self, verdict: Verdict) -> None:
        self.verdict = verdict
        self.start: Event = {}
        self.calm: Event | None = None
        self.beliefs: dict[str, Event] = {}
        self.asks: dict[Name, Event] = {}
        self.joined: dict[tuple[str, Name], Event] = {}
        self.dead: set[str] = set()
        self.ages: dict[Name, dict[Difference, _Age]] = {}

    def follow(self, event: Event) -> None:
        what = event["what"]
        if what == "start":
            self.start = event
        elif what == "ask":
            self.asks[event["id"]] = event
        elif what in ("own", "gave_up", "lost"):
            self.asks.pop(event["id"], None)
        elif what == "joined":
            self.joined[event["who"], event["key"]] = event
        elif what == "parted":
            self.joined.pop((event["who"], event["key"]), None)
        elif what == "believes":
            self.beliefs[event["who"]] = event
        elif what == "calm":
            self.calm = self.calm or event
        elif what == "seen" and self.calm is not None:
            self._compare(event, self.calm)
        elif what in DISTURBS:
            self.calm = None
            self.ages.clear()
            if what == "killed":
                self.dead.add(event["who"])
                self.beliefs.pop(event["who"], None)
                self.asks = {id: ask for id, ask in self.asks.items() if ask["who"] != event["who"]}

    def _compare(self, seen: Event, calm: Event) -> None:
        self.verdict.checked += 1
        key, agree_s = seen["key"], self.start.get("agree_s") or AGREE_S
        before, ages = self.ages.get(key, {}), dict[Difference, _Age]()
        self.ages[key] = ages
        for difference in self._differences(seen):
            if difference.kind != OVERSLEPT:
                bound_s, fact = self.start.get("agree_s_of", {}).get(key, agree_s), "longest_difference_s"
            elif seen["at"] >= calm["at"] + agree_s:
                bound_s, fact = self.start.get("wake_s") or WAKE_S, "longest_oversleep_s"
            else:
                continue
            age = ages[difference] = before.get(difference) or _Age(seen, seen)
            belief = self.beliefs.get(difference.who)
            if belief is None or belief["at"] > age.latest["at"]:
                age.counted_s += min(STEP_S, seen["at"] - age.latest["at"])
                age.latest = seen
            self.verdict.facts[fact] = max(self.verdict.facts.get(fact, 0.0), age.counted_s)
            age.slowest_s = max(age.slowest_s, seen["at"] - (seen.get("since") or seen["at"]))
            if age.counted_s > bound_s + REQUESTS * age.slowest_s and not age.reported:
                age.reported = True
                said = TEXTS[difference.kind].format(who=difference.who or "a process", key=text(key))
                self.verdict.add(
                    difference.kind,
                    f"{said}, for {seen['at'] - age.first['at']:.1f} s without faults; the limit is {bound_s:g} s",
                    age.first,
                    *([] if belief is None else [belief]),
                    seen,
                )

    def _differences(self, seen: Event) -> Iterator[Difference]:
        key, queue, fair = seen["key"], seen["claims"], self.start.get("fair", True)
        stored = {claim["id"]: claim for claim in queue}
        believed: dict[Name, str] = {}
        for who, belief in self.beliefs.items():
            for claim in belief["claims"]:
                if claim["key"] == key:
                    believed[claim["id"]] = who
                    if kind := _differs(claim, stored.get(claim["id"]), fair=fair):
                        yield Difference(kind, who, claim["id"])
        for claim in queue:
            who = claim.get("who", "")
            if claim["id"] not in believed and (who in self.beliefs or who in self.dead):
                yield Difference("unknown claim", who, claim["id"])
        members = {claim.get("who") for claim in queue if claim["admitted"]}
        for who, group in self.joined:
            if group == key and who in self.beliefs and who not in members:
                yield Difference("not in its group", who, key)
        if not fair:
            return
        # A waiter that still believes in a claim is counted above.
        queued = {claim.get("who") for claim in queue} | set(believed.values())
        for id, ask in self.asks.items():
            if ask["key"] == key and ask["who"] in self.beliefs and ask["who"] not in queued:
                yield Difference("not in the queue", ask["who"], id)
        most = capacity(capacities(self.start), key)
        for claim in queue[: rule.admitted((_weight(claim), most) for claim in queue)]:
            if not claim["admitted"]:
                yield Difference("not admitted", claim.get("who", ""), claim["id"])


def _differs(believed: dict[str, Any], stored: dict[str, Any] | None, *, fair: bool) -> str:
    """Return the kind of difference between a claim in its client and in the engine, or "" if there is none."""
    if believed["admitted"]:
        if stored is None or not stored["admitted"]:
            return "held in vain"
        return "" if believed.get("token") == stored.get("token") else "another token"
    if stored is None:
        # An engine without a fair queue need not keep its waiters.
        return "not in the queue" if fair else ""
    return OVERSLEPT if stored["admitted"] else ""


def _weight(claim: dict[str, Any]) -> int:
    return 1 if claim.get("weight") is None else int(claim["weight"])


def check(events: Iterable[Event]) -> Verdict:
    """Check that no difference between a process and the engine lasts, and that no ended lease was returned."""
    verdict = Verdict("agreement")
    comparison, ended = _Comparison(verdict), EndedLeases()
    for event in events:
        comparison.follow(event)
        ended.follow(event)
    ended.judge(verdict)
    return verdict
