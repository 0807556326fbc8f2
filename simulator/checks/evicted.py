"""Checks that a waiter which was evicted is never told that it has acquired the lock."""

from __future__ import annotations

from collections.abc import Sequence

from holdfast.lab.checkers import Verdict
from holdfast.lab.history import Event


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
