"""What an eviction means: a waiter is never told that it has acquired the lock, and a holder soon notices."""

from collections.abc import Iterator, Sequence

from holdfast.lab.checkers import Verdict
from holdfast.lab.history import Event


def check(events: Sequence[Event]) -> Verdict:
    """Check that a waiting claim is never admitted after it was evicted."""
    verdict = Verdict("evicted")
    owns = {event["claim"]: event for event in events if event["what"] == "own"}
    for event in events:
        for claim in event.get("waited", ()):
            verdict.checked += 1
            own = owns.get(claim)
            if own and not _is_undone(own, event, events) and not _is_forgotten(own, event, events):
                verdict.add(
                    "told", f"{own['who']} acquired {own['key']!r} with a claim that had been evicted", event, own
                )
    return verdict


def _is_undone(own: Event, eviction: Event, events: Sequence[Event]) -> bool:
    """Return whether a crash has made a holder a waiter again, and its acquisition still came before its eviction."""
    # The grant may have been under way during the crash, so the acquisition can be the later of the two.
    crashes = [event for event in events if event["what"] == "undone" and own["claim"] in event["claims"]]
    return any(max(own["at"], crash["at"]) <= eviction["at"] for crash in crashes)


def _is_forgotten(own: Event, eviction: Event, events: Sequence[Event]) -> bool:
    """Return whether a wipe left most of a quorum without the claim's tombstone, between eviction and acquisition."""
    # To these nodes, the waiter's next poll is a new claim. It needs a majority's grants and a new token, as any other.
    wipes = [event for event in events if event["what"] == "tombstones_lost" and own["claim"] in event["claims"]]
    return any(eviction["at"] <= wipe["at"] < own["at"] for wipe in wipes)


def with_slow_clocks(events: Sequence[Event], ttl_s: float) -> Iterator[Event]:
    """Yield a "lost" at the start of its eviction for each holder that noticed within a TTL on its own, slow clock."""
    for eviction in (event for event in events if event["what"] == "fault" and event["kind"] == "evict"):
        for own in (event for event in events if event["what"] == "own" and event.get("claim") in eviction["claims"]):
            lost = next((event for event in events if event["what"] == "lost" and event["id"] == own["id"]), None)
            if lost is None:
                continue
            lag_s = _lag_s(events, own["who"], eviction["until"], lost["at"])
            if lag_s and lost["at"] - lag_s <= eviction["until"] + ttl_s:
                yield {**lost, "at": eviction["at"], "why": "evicted"}


def _lag_s(events: Sequence[Event], host: str, since: float, until: float) -> float:
    """Return by how much faults have made a host's clock fall behind during this time."""
    lag_s = 0.0
    for fault in events:
        if fault["what"] == "fault" and fault["of"] == host and fault["kind"] in ("suspend", "drift"):
            rate = fault["size"] if fault["kind"] == "drift" else 0.0
            lasted_s = min(until, fault["until"]) - max(since, fault["at"])
            lag_s += max(0.0, lasted_s) * max(0.0, 1 - rate)
    return lag_s
