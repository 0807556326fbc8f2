"""Checks mutual exclusion in a test's recorded events: the holders of a lock must never take more permits than it has.

A plain lock has one permit. Semaphores and read-write locks have several, and are checked in the same way.

The check makes three assumptions:

* All times come from one clock.
* A process recorded its ``own`` event ("I have the lock") before its lease expired.
* It recorded its ``lost`` event ("I no longer have it") no later than the lease ended.

A process then really held the lock for at least the recorded period, so overlapping periods prove a violation. A very
short overlap can be missed, since the real periods are a little longer than the recorded ones.

Each event takes O(1) time. Reporting a violation takes O(holders of the lock).
"""

from collections.abc import Iterable

from ..history import Event
from .holders import Holders, Name, capacities, capacity, text
from .verdict import Verdict


def check(events: Iterable[Event]) -> Verdict:
    """Check that no lock or semaphore had more holders than allowed at any time."""
    verdict = Verdict("admission")
    holders = Holders()
    held = dict[Name, int]()
    permits = capacities({})
    over_since: dict[Name, float] = {}
    longest_s = 0.0
    for event in events:
        if event["what"] == "start":
            permits = capacities(event)
            continue
        began, ended = holders.follow(event)
        for holding in ended:
            held[holding.key] -= holding.weight
            if holding.key in over_since and held[holding.key] <= capacity(permits, holding.key):
                longest_s = max(longest_s, event["at"] - over_since.pop(holding.key))
        if began is None:
            continue
        verdict.checked += 1
        key = began.key
        most = capacity(permits, key)
        held[key] = held.get(key, 0) + began.weight
        if held[key] > most:
            over_since.setdefault(key, event["at"])
            others = [holding for holding in holders.at(key) if holding is not began]
            who = ", ".join(dict.fromkeys(holding.who for holding in others)) or "nobody else"
            verdict.add(
                "two at once",
                f"{began.who} acquired {text(key)} while {who} held it: {held[key]} of {most} permits in use",
                *(holding.own for holding in others),
                event,
            )
    if verdict.counts:
        verdict.facts["longest_ended_overlap_s"] = longest_s
    return verdict
