"""Checks for simulated runs in which clients were evicted, that is, removed from a lock by force.

An evicted holder may go on working until it notices, which is not a violation. An evicted waiter must never be told
that it has acquired the lock.
"""

from __future__ import annotations

from collections.abc import Sequence

from holdfast.lab.checkers import Verdict
from holdfast.lab.history import Event, of_keys
from holdfast.lab.storm.intended_effects import excused

from ..workloads.locks import register


def forgiven(events: list[Event]) -> list[Event]:
    """Return a run's events, adjusted so that removing a lock's holder by force is not reported as a violation.

    Such a holder believes that it has the lock until it notices the removal. Meanwhile it may write the lock's unfenced
    counter, so the events of that counter are dropped.
    """
    evictions = [event for event in events if event["what"] == "fault" and event.get("claims")]
    if not evictions:
        return events
    spoiled = {register(event["of"]) for event in evictions}
    return list(of_keys(excused(events), lambda key: key not in spoiled))


def check(events: Sequence[Event]) -> Verdict:
    """Check that a waiting claim is never admitted after it was evicted."""
    verdict = Verdict("evicted")
    owns = {event["claim"]: event for event in events if event["what"] == "own"}
    for event in events:
        for claim in event.get("waited", ()):
            verdict.checked += 1
            if claim in owns:
                own = owns[claim]
                verdict.add(
                    "told", f"{own['who']} acquired {own['key']!r} with a claim that had been evicted", event, own
                )
    return verdict
