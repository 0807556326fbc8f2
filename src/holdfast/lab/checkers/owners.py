"""Checks, from a test's recorded events, that each leadership, partition or exclusive lock had
at most one owner at a time.

No two owners may have the same fencing token either. The check takes constant time per event,
and remembers every token.

There are no false alarms if all times come from one clock, and each recorded hold lies within the real one. The module
`admission` has the details.

This module also measures the gaps between owners. A gap begins when the owner decides to release, or is killed.
It ends when the next owner learns that it is the owner. So gaps are never underestimated. The time before the
first owner is not counted.
"""

import math
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from ..history import Event
from .holders import Holders, Name, capacities, capacity, text
from .verdict import Verdict


class Gap(NamedTuple):
    """A period of a test run, from ``start`` to ``end``, during which the lock ``key`` had no holder."""

    key: Name
    start: float
    end: float


def check(events: Iterable[Event]) -> Verdict:
    """Check in a test's recorded ``events`` that no lock ever had two holders at once, and that no two holders of a
    lock got the same fencing token.
    """
    verdict = Verdict("owners")
    holders = Holders()
    permits = capacities({})
    by_token: dict[tuple[Name, int], Event] = {}
    free_since: dict[Name, float] = {}
    longest_s = total_s = at = 0.0
    for event in events:
        at = event["at"]
        if event["what"] == "start":
            permits = capacities(event)
        began, ended = holders.follow(event)
        for holding in ended:
            if not holders.by_key[holding.key] and capacity(permits, holding.key) == 1:
                free_since[holding.key] = at
        if began is None or capacity(permits, began.key) != 1:
            continue
        verdict.checked += 1
        key = began.key
        token = began.token
        gap_s = at - free_since.pop(key, at)
        longest_s = max(longest_s, gap_s)
        total_s = total_s + gap_s
        others = [holding for holding in holders.at(key) if holding is not began]
        if others:
            rivals = ", ".join(holding.who for holding in others)
            verdict.add(
                "two owners",
                f"{began.who} owned {text(key)} while {rivals} did",
                *(holding.own for holding in others),
                event,
            )
        if token is None:
            continue
        first = by_token.setdefault((key, token), event)
        if first["who"] != began.who:
            verdict.add(
                "two owners of one token",
                f"{first['who']} and {began.who} both owned {text(key)} with token {token}",
                first,
                event,
            )
    for since in free_since.values():
        longest_s = max(longest_s, at - since)
        total_s = total_s + at - since
    if verdict.checked:
        verdict.facts |= {"longest_without_owner_s": longest_s, "without_owner_s": total_s}
    return verdict


def gaps(events: Iterable[Event]) -> Iterator[Gap]:
    """Yield each period in which a lock had no holder. The time before a lock's first acquisition is not included.

    The events are in time order, so the periods are yielded in the order in which they end.
    """
    holders = Holders()
    free_since: dict[Name, float] = {}
    for event in events:
        began, ended = holders.follow(event)
        for holding in ended:
            if not holders.by_key[holding.key]:
                free_since[holding.key] = event["at"]
        if began is not None and began.key in free_since:
            yield Gap(began.key, free_since.pop(began.key), event["at"])
    for key, since in free_since.items():
        yield Gap(key, since, math.inf)
