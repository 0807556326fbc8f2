"""Adjusts the linearizability check for engines, such as a Redis quorum, on which a change of writer is not atomic.

Before a lock holder can write a protected value, it must call ``open`` to become the only writer. On these engines,
that call has two steps. First, the servers start refusing earlier holders. Only then does the caller become the writer.
Tests on such an engine set the field ``stepwise`` in their ``start`` event.

Between the two steps, the old writer is already refused, but there is no new writer yet. If the caller dies at that
point, the second step never happens. No sequential order of operations would explain such a refusal.

This module therefore excuses a refusal if ``open`` was called earlier with a higher fencing token. The linearizability
check still has to explain all other refusals.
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
