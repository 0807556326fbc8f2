"""What an eviction means: a waiter is never told that it has acquired the lock, and a holder soon notices."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from holdfast.lab.checkers import Verdict
from holdfast.lab.history import Event

from .breaches import Assumption, Breaches, name_of


def check(events: Sequence[Event]) -> Verdict:
    """Check that a waiting claim is never admitted after it was evicted."""
    verdict = Verdict("evicted")
    owns = {event["claim"]: event for event in events if event["what"] == "own"}
    for event in events:
        for claim in event.get("waited", ()):
            verdict.checked += 1
            if claim in owns and not _is_undone(owns[claim], event, events):
                own = owns[claim]
                verdict.add(
                    "told", f"{own['who']} acquired {own['key']!r} with a claim that had been evicted", event, own
                )
    return verdict


def _is_undone(own: Event, eviction: Event, events: Sequence[Event]) -> bool:
    """Return whether a crash has made a holder a waiter again, between its acquisition and its eviction."""
    return any(
        event["what"] == "undone" and own["claim"] in event["claims"] and own["at"] <= event["at"] <= eviction["at"]
        for event in events
    )


def with_wrong_clocks(events: Sequence[Event], breaches: Breaches, ttl_s: float) -> Iterator[Event]:
    """Yield a "lost" at the start of its eviction for each holder whose clock failed within the next TTL.

    Any other holder has that TTL to notice. But it counts the time on its own clock.
    """
    for eviction in (event for event in events if event["what"] == "fault" and event["kind"] == "evict"):
        since, until = eviction["at"], eviction["until"] + ttl_s
        for own in (event for event in events if event["what"] == "own" and event.get("claim") in eviction["claims"]):
            if breaches.covering((Assumption.HOST_CLOCK,), name_of(own["key"]), until, since=since, host=own["who"]):
                yield {
                    "at": since,
                    "what": "lost",
                    "who": own["who"],
                    "key": own["key"],
                    "id": own["id"],
                    "why": "evicted",
                }
