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

At any time, also during faults, `acquire()` must not return a lease that has ended: see `ended_leases`. And a
program must be told when its lease ends: see `told`.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any, NamedTuple

from ...core import turnstile as rule
from ..history import Event
from .ended_leases import EndedLeases
from .holders import Name, capacities, capacity, text
from .progress import DISTURBS
from .told import Tellings
from .verdict import Verdict

AGREE_S = 30.0
WAKE_S = 2.0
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

    def add_look(self, seen: Event, belief: Event | None) -> None:
        """Count the time up to this look, unless the process has not reported since the last: it may stand still."""
        if belief is None or belief["at"] > self.latest["at"]:
            self.counted_s += min(STEP_S, seen["at"] - self.latest["at"])
            self.latest = seen
        self.slowest_s = max(self.slowest_s, seen["at"] - (seen.get("since") or seen["at"]))

    def exceeds(self, bound_s: float) -> bool:
        return self.counted_s > bound_s + REQUESTS * self.slowest_s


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
        """Age each difference that this look shows. A difference that it does not show is forgotten."""
        self.verdict.checked += 1
        key = seen["key"]
        agree_s = self.start.get("agree_s") or AGREE_S
        before = self.ages.get(key, {})
        self.ages[key] = {}
        for difference in self._differences(seen):
            if difference.kind != OVERSLEPT:
                bound_s = self.start.get("agree_s_of", {}).get(key, agree_s)
                fact = "longest_difference_s"
            elif seen["at"] >= calm["at"] + agree_s:
                bound_s = self.start.get("wake_s") or WAKE_S
                fact = "longest_oversleep_s"
            else:
                continue
            age = self.ages[key][difference] = before.get(difference) or _Age(seen, seen)
            age.add_look(seen, self.beliefs.get(difference.who))
            self.verdict.facts[fact] = max(self.verdict.facts.get(fact, 0.0), age.counted_s)
            if age.exceeds(bound_s) and not age.reported:
                age.reported = True
                self._report(difference, age.first, seen, bound_s)

    def _report(self, difference: Difference, first: Event, seen: Event, bound_s: float) -> None:
        said = TEXTS[difference.kind].format(who=difference.who or "a process", key=text(seen["key"]))
        message = f"{said}, for {seen['at'] - first['at']:.1f} s without faults; the limit is {bound_s:g} s"
        belief = self.beliefs.get(difference.who)
        proof = [first, seen] if belief is None else [first, belief, seen]
        self.verdict.add(difference.kind, message, *proof)

    def _differences(self, seen: Event) -> Iterator[Difference]:
        key = seen["key"]
        queue: list[Event] = seen["claims"]
        is_fair = self.start.get("fair", True)
        believed = [
            (who, claim) for who, belief in self.beliefs.items() for claim in belief["claims"] if claim["key"] == key
        ]
        stored = {claim["id"]: claim for claim in queue}
        for who, claim in believed:
            if kind := _differs(claim, stored.get(claim["id"]), fair=is_fair):
                yield Difference(kind, who, claim["id"])
        believers = {claim["id"]: who for who, claim in believed}
        yield from self._unknown_claims(queue, believers)
        yield from self._missing_members(key, queue)
        if is_fair:
            yield from self._missing_waiters(key, queue, believers)
            yield from self._missing_admissions(key, queue)

    def _unknown_claims(self, queue: list[Event], believers: dict[Name, str]) -> Iterator[Difference]:
        for claim in queue:
            who = claim.get("who", "")
            is_observed = who in self.beliefs or who in self.dead
            if is_observed and claim["id"] not in believers:
                yield Difference("unknown claim", who, claim["id"])

    def _missing_members(self, key: Name, queue: list[Event]) -> Iterator[Difference]:
        members = {claim.get("who") for claim in queue if claim["admitted"]}
        for who, group in self.joined:
            if group == key and who in self.beliefs and who not in members:
                yield Difference("not in its group", who, key)

    def _missing_waiters(self, key: Name, queue: list[Event], believers: dict[Name, str]) -> Iterator[Difference]:
        # A waiter that still believes in a claim is compared by that claim, so it must not count twice.
        queued = {claim.get("who") for claim in queue} | set(believers.values())
        for id, ask in self.asks.items():
            if ask["key"] == key and ask["who"] in self.beliefs and ask["who"] not in queued:
                yield Difference("not in the queue", ask["who"], id)

    def _missing_admissions(self, key: Name, queue: list[Event]) -> Iterator[Difference]:
        permits = capacity(capacities(self.start), key)
        fitting = rule.admitted((_weight(claim), permits) for claim in queue)
        for claim in queue[:fitting]:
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
    """Check that no difference between a process and the engine lasts, and that no lease's end was hidden."""
    verdict = Verdict("agreement")
    comparison = _Comparison(verdict)
    ended = EndedLeases()
    tellings = Tellings()
    for event in events:
        comparison.follow(event)
        ended.follow(event)
        tellings.follow(event)
    ended.judge(verdict)
    tellings.judge(verdict)
    return verdict
