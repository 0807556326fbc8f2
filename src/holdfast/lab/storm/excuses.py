"""Adjusts the recorded events of a fault-injection test, so that checkers do not report the intended
effects of faults as violations.

There is no I/O here. Three faults need an adjustment:

* **kill**: a process may be killed before it can record that its lease has expired. It is treated as having lost the
lock when the lease expired.
* **evict**: the test takes a lock from its holder by force, and the holder notices only at its next renewal. The holder
is treated as having lost the lock when the eviction began. But a holder that needs more than one lease length to notice
is not excused. Evicting a request that was only waiting changes nothing.
* **flush**: the test wipes the server's data. All holders lose their locks at that moment, and all stored values become
empty. Only writes made after the last flush must survive to the end. Fencing tokens must still rise.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterable, Iterator

from ...model import ClaimView
from ..checkers.holders import Holders, Name
from ..history import OUTCOMES, Event, by_time

CELL = "cell "
"""In a test's recorded events, a ``key`` with this prefix names a value stored on the server, not a lock."""


def excused(events: Iterable[Event]) -> list[Event]:
    """Return the recorded events of a fault-injection test, adjusted so that the expected effects of its faults are
    not reported as violations.

    For example, if a process was killed before it could record that its lease had expired, the missing event is added.
    """
    # The result is sorted by time.
    events = list(events)
    flushes = [event for event in events if _is(event, "flush")]
    found = list(_in_epochs(events, flushes)) if flushes else events
    return by_time(
        [*_unlogged_expiries(events), *_evictions(events), *_flushed(events, flushes), *_drops(events, flushes), *found]
    )


def _is(event: Event, kind: str) -> bool:
    return bool(event["what"] == "fault" and event["kind"] == kind)


def _unlogged_expiries(events: list[Event]) -> Iterator[Event]:
    """Yield a "lost" event for each lock holder that was killed after its lease expired, but
    before it could log the expiry.

    Otherwise a checker would think that the process held the lock until the kill.
    """
    holders, until = Holders(), dict[Name, float]()
    for event in events:
        _, ended = holders.follow(event)
        if event["what"] in ("own", "kept") and "until" in event:
            until[event["id"]] = event["until"]
        elif event["what"] == "killed":
            for one in ended:
                if until.get(one.id, math.inf) < event["at"]:
                    yield _lost(one.own, until[one.id], "deadline")


def surely_waited(
    claim: ClaimView, capacity: int, before: Iterable[ClaimView], after: Iterable[ClaimView], *, fair: bool
) -> bool:
    """Return whether the lock request ``claim`` was certainly still waiting when a test forcibly
    removed it from the lock's queue.

    ``before`` and ``after`` are snapshots of the queue around the removal. ``capacity`` is
    the lock's number of permits.
    """
    # Find the rivals of `claim` that appear in both snapshots, since they were there when it was removed. In a FIFO
    # lock, every earlier request is a rival. Otherwise only holders are.
    ahead = itertools.takewhile(lambda one: one.id != claim.id, before) if fair else before
    still = {one.id for one in after if fair or one.admitted}
    # If the other requests left too few permits, `claim` cannot have held the lock when it was removed from the queue.
    return sum(one.weight for one in ahead if one.id in still and (fair or one.admitted)) + claim.weight > capacity


def _evictions(events: list[Event]) -> Iterator[Event]:
    """Yield a "lost" event for each holder that a fault-injection test evicted, that is, removed from
    the lock's queue by force.
    """
    # The "lock acquired" events, grouped by request id. A fencing token would be a bad key: with several Redis servers,
    # a request's token can change.
    owns: dict[Name, list[Event]] = {}
    ends: dict[Name, float] = {}
    ttl_s = math.inf
    for event in events:
        if event["what"] == "start":
            ttl_s = event.get("ttl_s", math.inf)
        elif event["what"] == "own" and "claim" in event:
            owns.setdefault(event["claim"], []).append(event)
        elif event["what"] == "lost":
            ends.setdefault(event["id"], event["at"])
    for event in events:
        if _is(event, "evict"):
            for own in (own for claim in event.get("claims", ()) for own in owns.get(claim, ())):
                if ends.get(own["id"], 0.0) <= event["until"] + ttl_s:
                    yield _lost(own, event["at"], "evicted")


def _flushed(events: list[Event], flushes: list[Event]) -> Iterator[Event]:
    """Yield a synthetic "lost" event for each lock that was held when a test wiped the servers' data.

    ``events`` is the recorded history of the test, and ``flushes`` are the events that record the wipes.
    """
    for flush in flushes:
        holders, asked = Holders(), set[Name]()
        for event in events:
            if event["at"] <= flush["until"]:
                holders.follow(event)
                if event["what"] == "ask":
                    asked.add(event["id"])
            elif event["what"] == "own" and event["id"] in asked:
                yield _lost(event, flush["at"], "flushed")
        for one in holders.all():
            yield _lost(one.own, flush["at"], "flushed")


def _lost(own: Event, at: float, why: str) -> Event:
    return {"at": at, "what": "lost", "who": own["who"], "key": own["key"], "id": own["id"], "why": why}


def _drops(events: list[Event], flushes: list[Event]) -> Iterator[Event]:
    """Yield fake log entries that describe a test's deliberate data wipes as ordinary deletes. Without them, the
    consistency checks would report the lost data as a bug.

    ``flushes`` lists the wipes. Each wipe becomes one delete for every stored value that is used in
    the test's log, ``events``.
    """
    for key in _opened(events):
        for number, flush in enumerate(flushes):
            id = f"flush {number} of {key}"
            yield {"at": flush["at"], "what": "call", "who": "nemesis", "op": "drop", "key": key, "id": id}
            yield {"at": flush["until"], "what": "done", "who": "nemesis", "id": id}


def _opened(events: list[Event]) -> set[Name]:
    """Return the keys to which any process requested write access, according to a test's logged ``events``."""
    return {event["key"] for event in events if event["what"] == "call" and event["op"] == "open"}


def _in_epochs(events: list[Event], flushes: list[Event]) -> Iterator[Event]:
    """Yield a test's logged ``events``, giving each key a new name after every deliberate data wipe.
    ``flushes`` lists the wipes.

    For example, the counter "n" becomes "n (0)", and "n (1)" after the first wipe. It then looks like a new counter, so
    the wipe is not reported as lost writes.
    """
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
                # The database was wiped while this call was running. The call may have used the old data or the new, so
                # yield one copy of it for each case.
                overlap.add(event["id"])
                for number in range(first, last + 1):
                    yield {**event, "key": f"{key} ({number})", "id": f"{event['id']} ({number})"}
