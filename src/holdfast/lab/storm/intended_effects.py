"""Adjusts a storm's history, so that the intended effects of three faults are not reported as violations.

- **kill**: a process may be killed before it records that its lease has expired. It loses the lock at the expiry.
- **evict**: a holder notices only at its next renewal. It loses the lock when the eviction began, unless it needs more
  than one TTL to notice. Evicting a waiter changes nothing.
- **flush**: each holder loses its lock at that moment, unless it needs more than one TTL to notice. All cells become
  empty, so only writes after the last flush must survive. Tokens must still rise.

These are all the excuses that only storms have, by checker, with the reason in brackets:

- all that count holders: a flush ends each hold, also one asked for before it, that is over within one TTL (or the
  period of its rate limit); tokens must still rise (the server has forgotten them).
- all that count holders: the partitions' ``assign`` lock and claims of weight 0 are not recorded (the lock's hook runs
  after its release; weight 0 excludes nobody).
- ``writes``, ``linearizable``: cells begin anew at a flush, and a call that overlaps it may be on either side (the data
  was removed on purpose).
- ``writes``: losses in plain files are only reported (files have no fence).
- ``progress``: not applied to ``holds``, ``group``, ``rate`` and ``partitions`` (they wait by design, or acquire
  nothing).
- ``agreement``: a difference may last ``agree_s``, longer for a rate limit; oversleeping counts from ``agree_s`` after
  ``calm`` (a lease must expire, a client must reconnect, and a fault may have cost a signal).
- ``agreement``: a look counts for 0.5 s at most, and only with a new report; the bounds grow by the time of ten reads
  (machines are busy, and stores slow).
- ``agreement``: on a quorum, a waiter need not be listed, or admitted in order (it has no queue).
- ``agreement``: an ended lease, if the process stood still from its deadline until 0.5 s or less before the return, or
  the storm took the lease away (it may have ended after the last check).
- ``agreement``: a program may be told of its lease's end 0.5 s late, plus the time in which it stood still (threads
  have to wake and start).
"""

import itertools
import math
from collections.abc import Iterable, Iterator

from ...model import ClaimView
from ..checkers.holders import Holders, Name
from ..history import OUTCOMES, Event, by_time

CELL = "cell "
"""The prefix of the keys that name cells."""


def excused(events: Iterable[Event]) -> list[Event]:
    """Return the adjusted history, sorted by time."""
    events = list(events)
    flushes = [event for event in events if _is(event, "flush")]
    found = list(_in_epochs(events, flushes)) if flushes else events
    return by_time(
        [*_unlogged_expiries(events), *evictions(events), *_flushed(events, flushes), *_drops(events, flushes), *found]
    )


def _is(event: Event, kind: str) -> bool:
    return bool(event["what"] == "fault" and event["kind"] == kind)


def _unlogged_expiries(events: list[Event]) -> Iterator[Event]:
    holders = Holders()
    until = dict[Name, float]()
    for event in events:
        _, ended = holders.follow(event)
        if event["what"] in ("own", "kept") and "until" in event:
            until[event["id"]] = event["until"]
        elif event["what"] == "killed":
            for holding in ended:
                if until.get(holding.id, math.inf) < event["at"]:
                    yield _lost(holding.own, until[holding.id], "deadline")


def surely_waited(
    claim: ClaimView, capacity: int, before: Iterable[ClaimView], after: Iterable[ClaimView], *, fair: bool
) -> bool:
    """Return whether ``claim`` certainly still waited when it was evicted, given the queue ``before`` and ``after``."""
    # A rival in both snapshots was there at the eviction. In a fair queue every earlier claim is a rival; otherwise
    # only holders are.
    ahead = itertools.takewhile(lambda rival: rival.id != claim.id, before) if fair else before
    still = {rival.id: rival.token for rival in after if fair or rival.admitted}
    # A rival with another token has expired in between, and entered again.
    rivals = [rival for rival in ahead if still.get(rival.id) == rival.token and (fair or rival.admitted)]
    return sum(rival.weight for rival in rivals) + claim.weight > capacity


def evictions(events: list[Event]) -> Iterator[Event]:
    """Yield a "lost" at the start of its eviction for each holder that noticed within one TTL."""
    # By the claim's id, because its token can change on a quorum.
    owns: dict[Name, list[Event]] = {}
    for event in events:
        if event["what"] == "own" and "claim" in event:
            owns.setdefault(event["claim"], []).append(event)
    for eviction in (event for event in events if _is(event, "evict")):
        evicted = [own for claim in eviction.get("claims", ()) for own in owns.get(claim, ())]
        yield from _lost_in_time(events, evicted, eviction, "evicted")


def _flushed(events: list[Event], flushes: list[Event]) -> Iterator[Event]:
    for flush in flushes:
        holders = Holders()
        asked = set[Name]()
        late = list[Event]()
        for event in events:
            if event["at"] <= flush["until"]:
                holders.follow(event)
                if event["what"] == "ask":
                    asked.add(event["id"])
            elif event["what"] == "own" and event["id"] in asked:
                late.append(event)
        yield from _lost_in_time(events, [*late, *(holding.own for holding in holders.all())], flush, "flushed")


def _lost_in_time(events: list[Event], owns: list[Event], fault: Event, why: str) -> Iterator[Event]:
    """Yield a "lost" at the start of ``fault`` for each of ``owns`` that does not outlast it by more than one TTL."""
    if not owns:
        return
    ttl_s = next((event.get("ttl_s", math.inf) for event in events if event["what"] == "start"), math.inf)
    ends = {event["id"]: event["at"] for event in reversed(events) if event["what"] == "lost"}
    for own in owns:
        # A flush also takes the permits of rate limits, which last for their period and are never renewed.
        period_s = own.get("ttl_s", 0.0) if _is(fault, "flush") else 0.0
        if ends.get(own["id"], 0.0) <= fault["until"] + max(ttl_s, period_s):
            yield _lost(own, fault["at"], why)


def _lost(own: Event, at: float, why: str) -> Event:
    return {"at": at, "what": "lost", "who": own["who"], "key": own["key"], "id": own["id"], "why": why}


def _drops(events: list[Event], flushes: list[Event]) -> Iterator[Event]:
    """Yield a "drop" of every opened cell for each flush."""
    for key in _opened(events):
        for number, flush in enumerate(flushes):
            id = f"flush {number} of {key}"
            yield {"at": flush["at"], "what": "call", "who": "nemesis", "op": "drop", "key": key, "id": id}
            yield {"at": flush["until"], "what": "done", "who": "nemesis", "id": id}


def _opened(events: list[Event]) -> set[Name]:
    return {event["key"] for event in events if event["what"] == "call" and event["op"] == "open"}


def _in_epochs(events: list[Event], flushes: list[Event]) -> Iterator[Event]:
    """Give each never-opened cell a new name at every flush, "n (0)" then "n (1)", so that no writes seem lost."""
    opened = _opened(events)
    ends = {event["id"]: event for event in events if event["what"] in OUTCOMES}
    overlap: set[Name] = set()
    for event in events:
        key = event.get("key")
        if not str(key).startswith(CELL) or key in opened:
            if event["what"] not in OUTCOMES or event["id"] not in overlap:
                yield event
        elif event["what"] == "final":
            yield {**event, "key": f"{key} ({len(flushes)})"}
        elif event["what"] == "call":
            end_at = ends[event["id"]]["at"] if event["id"] in ends else math.inf
            first = sum(flush["until"] <= event["at"] for flush in flushes)
            last = sum(flush["at"] <= end_at for flush in flushes)
            if first == last:
                yield {**event, "key": f"{key} ({first})"}
            else:
                # The call overlaps a flush, and may have used the old data or the new.
                overlap.add(event["id"])
                for number in range(first, last + 1):
                    yield {**event, "key": f"{key} ({number})", "id": f"{event['id']} ({number})"}
