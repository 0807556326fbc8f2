"""Remove from a storm's history what its faults explain, before checkers judge it. There is no I/O here.

* **kill**: a process may be killed before it could record that its lease had ended. Its holding ends at the lease's
  deadline.
* **evict**: the holder of an evicted claim learns of the loss at its next renewal. For the checkers its holding ends
  when the eviction began, unless the holder went on for longer than a lease. The eviction of a waiting claim excuses
  nothing.
* **flush**: the server lost all claims and cells. All holdings end there, and each cell starts empty. At the end, only
  what was written after the last flush must be there. Tokens must still rise.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterable, Iterator

from ...model import ClaimView
from ..checkers.holders import Holders, Name
from ..history import OUTCOMES, Event, by_time

CELL = "cell "
"""The prefix of keys that name a cell."""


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
        [*_run_out(events), *_evictions(events), *_flushed(events, flushes), *_drops(events, flushes), *found]
    )


def _is(event: Event, kind: str) -> bool:
    return bool(event["what"] == "fault" and event["kind"] == kind)


def _run_out(events: list[Event]) -> Iterator[Event]:
    """Yield a "lost" event for each recorded lease that had already expired when the test killed its holder."""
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
    """Return whether the lock request ``claim`` was certainly still waiting, and not holding the lock, when a test
    removed it from the lock's queue.
    """
    # `before` and `after` are snapshots of the lock's queue, taken before and after `claim` was evicted. Add up the
    # permits of the entries that blocked `claim` in both snapshots. In a fair (FIFO) queue, every earlier entry blocks
    # it; otherwise only entries that hold the lock do.
    ahead = itertools.takewhile(lambda one: one.id != claim.id, before) if fair else before
    still = {one.id for one in after if fair or one.admitted}
    return sum(one.weight for one in ahead if one.id in still and (fair or one.admitted)) + claim.weight > capacity


def _evictions(events: list[Event]) -> Iterator[Event]:
    """Yield an event for each lock that the test has taken away from its holder."""
    # With a quorum of Redis servers, a lease's token can change after it is first issued. So evicted holders are
    # matched by the id of their lock request, not by token.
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
    """Yield synthetic "drop" (delete) events for every stored value at each of the ``flushes``, the times when the test
    wiped the servers' data, so that the checkers expect the loss.
    """
    for key in _opened(events):
        for number, flush in enumerate(flushes):
            id = f"flush {number} of {key}"
            yield {"at": flush["at"], "what": "call", "who": "nemesis", "op": "drop", "key": key, "id": id}
            yield {"at": flush["until"], "what": "done", "who": "nemesis", "id": id}


def _opened(events: list[Event]) -> set[Name]:
    """Return the keys of all stored values for which the test history ``events`` records an "open" call, that is, a
    request for permission to write.
    """
    return {event["key"] for event in events if event["what"] == "call" and event["op"] == "open"}


def _in_epochs(events: list[Event], flushes: list[Event]) -> Iterator[Event]:
    """Yield a test's recorded ``events``, with the counters and sets that the test uses renamed after each
    loss of the servers' data.

    ``flushes`` are the events that record these data losses.
    """
    # When the servers lose their data, the test's counters and sets become empty. The consistency checkers treat a new
    # name as a new, empty object, so renaming keeps them from reporting that loss as a violation.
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
                # The servers lost their data while this operation was running, so it may have taken effect before or
                # after the loss. Each period between losses is checked as a separate key, so emit the operation once
                # for each period that it overlaps.
                overlap.add(event["id"])
                for number in range(first, last + 1):
                    yield {**event, "key": f"{key} ({number})", "id": f"{event['id']} ({number})"}
