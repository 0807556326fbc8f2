"""Adjusts the linearizability check for backends, such as a Redis quorum, on which taking over a
stored value is not atomic.

A lock holder must "open" a protected value before it can write it. On these backends, that takes two steps. The first
step makes the servers refuse earlier holders. Only the second step makes the "open" take effect. Tests on such a
backend set the field ``stepwise`` in their ``start`` event.

So an operation can be refused because of an "open" that has not taken effect yet. If the opening process dies, it never
will. No sequential order of operations would explain that refusal.

This module therefore excuses a refusal if an "open" with a higher fencing token was called before it. The
linearizability check still has to explain all other refusals.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from itertools import accumulate

from .models import REFUSED, UNKNOWN, HistoryOperation


def without_explained_refusals(operations: Sequence[HistoryOperation]) -> list[HistoryOperation]:
    openings = sorted((one.call["at"], one.call.get("token") or 0) for one in operations if one.op == "open")
    called = [at for at, _ in openings]
    highest = list(accumulate((token for _, token in openings), max))
    tokens = {one.call["id"]: one.call.get("token") or 0 for one in operations if one.op == "open"}
    kept: list[HistoryOperation] = []
    for one in operations:
        if one.outcome == REFUSED and one.end is not None:
            before = bisect_left(called, one.end["at"])
            own = tokens.get(one.call["id"] if one.op == "open" else one.call.get("under"), 0)
            if before and highest[before - 1] > own:
                if one.op != "open":
                    continue
                one.outcome = UNKNOWN
        kept.append(one)
    return kept
