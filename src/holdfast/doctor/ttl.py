"""Suggests a TTL by the measured round trips and pauses.

The suggested ``ttl_s`` leaves time for two attempts to renew, because the first may hang on a dead connection. A
renewal starts after about a third of the lease, and must finish before the lease ends, less a margin for clock drift.
Each attempt allows for a pause of the server, four round trips, and a pause of the client that is ten times the longest
one observed, and at least 1 s.

| check | severity | finding |
| --- | --- | --- |
| ttl | risky | ``ttl_s`` is too short for the measured delays, or the engine does not allow it. |
| ttl | note | ``ttl_s`` is longer than a minute. |
| failover | note | A failover takes longer than a lease lasts. |
"""

from typing import NamedTuple

from .._util.numbers import duration
from ..core.claim_state import DRIFT_FLOOR_S, DRIFT_SHARE
from ..core.renewal.registry import JITTER, RENEW_SHARE
from .findings import Finding, Findings, fine, note, risky, run

TRIPS = 4
"""How many round trips a renewal may need: to connect, to log in, to renew, and one to spare."""

PAUSE_TIMES = 10
LEAST_PAUSE_S = 1.0
"""A process is assumed to stall ten times as long as was measured, and at least 1 s: a short watch misses rare stalls.
"""

REMAINING_SHARE = 1 - DRIFT_SHARE - RENEW_SHARE * (1 + JITTER)
"""The fraction of a lease that is left, at worst, when its renewal begins."""

ROUND_TTLS_S = (0.5, 1, 2, 3, 5, 8, 10, 15, 20, 30, 45, 60, 90, 120, 180, 300, 600)
LONG_S = 60.0


class TtlSuggestion(NamedTuple):
    """A TTL and the delays behind it. ``ttl_s`` is ``least_s``, the shortest safe one, rounded up within the limits."""

    ttl_s: float
    least_s: float
    pause_s: float
    server_pause_s: float
    trips_s: float
    failover_s: float | None
    """The estimated time to replace a failed primary, or None if no automatic failover is known."""
    outlasts_s: float | None
    """How long a lease must last to survive that."""

    def in_words(self) -> str:
        """Return how ``least_s`` follows from the pauses and round trips."""
        parts = {
            "a pause of the client": self.pause_s,
            "a pause of the server": self.server_pause_s,
            f"{TRIPS} round trips": self.trips_s,
        }
        total = " + ".join(f"{duration(part_s)} for {what}" for what, part_s in parts.items() if part_s)
        return f"2 × ({total}) / {REMAINING_SHARE:.2f} = {duration(self.least_s)}"


def suggest(
    *,
    worst_pause_s: float,
    trip_p99_s: float,
    server_pause_s: float = 0.0,
    failover_s: float | None = None,
    least_ttl_s: float = 0.0,
    most_ttl_s: float | None = None,
) -> TtlSuggestion:
    pause_s = max(LEAST_PAUSE_S, PAUSE_TIMES * worst_pause_s)
    trips_s = TRIPS * trip_p99_s
    needs_s = pause_s + server_pause_s + trips_s
    least_s = (2 * needs_s + DRIFT_FLOOR_S) / REMAINING_SHARE
    outlasts_s = None if failover_s is None else (needs_s + failover_s + DRIFT_FLOOR_S) / REMAINING_SHARE
    enough_s = max(least_s, least_ttl_s)
    round_s = next((ttl_s for ttl_s in ROUND_TTLS_S if ttl_s >= enough_s), enough_s)
    ttl_s = round_s if most_ttl_s is None else min(round_s, most_ttl_s)
    return TtlSuggestion(
        ttl_s=ttl_s,
        least_s=least_s,
        pause_s=pause_s,
        server_pause_s=server_pause_s,
        trips_s=trips_s,
        failover_s=failover_s,
        outlasts_s=outlasts_s,
    )


def judge(ttl_s: float, suggestion: TtlSuggestion, least_ttl_s: float, most_ttl_s: float | None) -> list[Finding]:
    return run(ttl, ttl_s, suggestion, least_ttl_s, most_ttl_s) + run(failover, ttl_s, suggestion)


def ttl(ttl_s: float, suggestion: TtlSuggestion, least_ttl_s: float, most_ttl_s: float | None) -> Findings:
    """Check that ``ttl_s`` leaves time for renewals, and is within the engine's limits."""
    if ttl_s < least_ttl_s or (most_ttl_s is not None and ttl_s > most_ttl_s):
        limit = f"{least_ttl_s:g} or more" if ttl_s < least_ttl_s else f"{most_ttl_s:g} or less"
        what = f"the engine does not grant leases of {ttl_s:g} s"
        why = "holdfast refuses this ttl_s"
        yield risky(what, why, f"use ttl_s={limit}")
    elif ttl_s < suggestion.least_s:
        yield risky(
            (
                f"ttl_s={ttl_s:g} is too short: the measured pauses and round trips require at least "
                f"{duration(suggestion.least_s)}"
            ),
            f"a single pause or broken connection can cost the lease. The minimum is {suggestion.in_words()}",
            f"use ttl_s={suggestion.ttl_s:g}",
        )
    elif ttl_s > LONG_S:
        why = "when a holder dies, others have to wait that long until its lock is free"
        yield note(f"ttl_s={ttl_s:g} is long", why, f"ttl_s={suggestion.ttl_s:g} would be enough")
    else:
        yield fine(f"ttl_s={ttl_s:g} is long enough; the suggested value is {suggestion.ttl_s:g}")


def failover(ttl_s: float, suggestion: TtlSuggestion) -> Findings:
    if suggestion.outlasts_s is not None and ttl_s < suggestion.outlasts_s:
        yield note(
            (
                f"a failover of the servers takes about {duration(suggestion.failover_s or 0)}, so leases of "
                f"{ttl_s:g} s may expire during one"
            ),
            ("leases are then lost in a failover. That is safe: a holder is told before anybody else gets its lock"),
            f"to keep leases through a failover, use ttl_s={suggestion.outlasts_s:.0f}, or let the servers "
            "detect a failed primary sooner",
        )
