"""Suggests a lease length, based on measured round-trip times and on how long the client and
server processes can freeze.

A renewal starts after about a third of a lease. It must finish before the lease ends, less a margin for clock drift. In
the worst case, a renewal takes one freeze of the client, one freeze of the server, and its own round trips.

The suggestion allows twice that time, because the first attempt may hang on a dead connection. The client gives up on
an attempt after half of the lease's remaining time, which leaves the other half for a retry.
"""

from __future__ import annotations

from typing import NamedTuple

from ..core.claim_state import DRIFT_FLOOR_S, DRIFT_SHARE
from ..core.renewal.registry import JITTER, RENEW_SHARE
from ..numbers import duration
from .findings import Finding, fine, note, risky

TRIPS = 4
"""How many round trips a renewal may need: to connect, to log in, to renew, and one to spare."""

PAUSE_TIMES, LEAST_PAUSE_S = 10, 1.0
"""To suggest a lease length, assume that a process can stall ten times as long as was measured, and for at least one
second. The measurement takes only seconds, so it misses rare, long stalls.
"""

REMAINING_SHARE = 1 - DRIFT_SHARE - RENEW_SHARE * (1 + JITTER)
"""The fraction of a lease's duration that is still left, in the worst case, when its renewal begins."""

ROUND_TTLS_S = (0.5, 1, 2, 3, 5, 8, 10, 15, 20, 30, 45, 60, 90, 120, 180, 300, 600)
LONG_S = 60.0


class TtlSuggestion(NamedTuple):
    """A suggested lease length, and the measured delays that it is based on: process pauses and network round trips.

    ``least_s`` is the shortest lease that can be renewed in time despite those delays. ``ttl_s`` is the suggestion:
    ``least_s`` rounded up, within the engine's limits.
    """

    ttl_s: float
    least_s: float
    pause_s: float
    server_pause_s: float
    trips_s: float
    failover_s: float | None
    """The estimated seconds that it takes to replace a failed primary server. None if no
    automatic failover is known.
    """
    outlasts_s: float | None
    """How many seconds a lease must last to survive a server failover. None if no automatic failover is known."""

    def in_words(self) -> str:
        """Return a line of text that shows how the shortest safe lease length was calculated from process
        pauses and network round trips.
        """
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
    """Suggest a lease length that leaves enough time for renewals, given the measured process pauses
    and network round-trip times.
    """
    pause_s = max(LEAST_PAUSE_S, PAUSE_TIMES * worst_pause_s)
    trips_s = TRIPS * trip_p99_s
    needs_s = pause_s + server_pause_s + trips_s
    least_s = (2 * needs_s + DRIFT_FLOOR_S) / REMAINING_SHARE
    outlasts_s = None if failover_s is None else (needs_s + failover_s + DRIFT_FLOOR_S) / REMAINING_SHARE
    enough_s = max(least_s, least_ttl_s)
    round_s = next((ttl_s for ttl_s in ROUND_TTLS_S if ttl_s >= enough_s), enough_s)
    ttl_s = round_s if most_ttl_s is None else min(round_s, most_ttl_s)
    return TtlSuggestion(ttl_s, least_s, pause_s, server_pause_s, trips_s, failover_s, outlasts_s)


def judge(ttl_s: float, suggestion: TtlSuggestion, least_ttl_s: float, most_ttl_s: float | None) -> list[Finding]:
    """Check that a lease of ``ttl_s`` seconds is long enough to be renewed in time, and that the engine
    allows it. Return the findings.

    ``suggestion`` is the recommended lease length for this machine and network. ``least_ttl_s`` and
    ``most_ttl_s`` are the engine's limits.
    """
    check, found = "ttl", list[Finding]()
    if ttl_s < least_ttl_s or (most_ttl_s is not None and ttl_s > most_ttl_s):
        limit = f"{least_ttl_s:g} or more" if ttl_s < least_ttl_s else f"{most_ttl_s:g} or less"
        what, why = f"the engine does not grant leases of {ttl_s:g} s", "holdfast refuses this ttl_s"
        found.append(risky(check, what, why, f"use ttl_s={limit}"))
    elif ttl_s < suggestion.least_s:
        found.append(
            risky(
                check,
                (
                    f"ttl_s={ttl_s:g} is too short: the measured pauses and round trips require at least "
                    f"{duration(suggestion.least_s)}"
                ),
                f"a single pause or broken connection can cost the lease. The minimum is {suggestion.in_words()}",
                f"use ttl_s={suggestion.ttl_s:g}",
            )
        )
    elif ttl_s > LONG_S:
        why = "when a holder dies, others have to wait that long until its lock is free"
        found.append(note(check, f"ttl_s={ttl_s:g} is long", why, f"ttl_s={suggestion.ttl_s:g} would be enough"))
    else:
        found.append(fine(check, f"ttl_s={ttl_s:g} is long enough; the suggested value is {suggestion.ttl_s:g}"))
    if suggestion.outlasts_s is not None and ttl_s < suggestion.outlasts_s:
        found.append(
            note(
                "failover",
                (
                    f"a failover of the servers takes about {duration(suggestion.failover_s or 0)}, so leases of "
                    f"{ttl_s:g} s may expire during one"
                ),
                (
                    "leases are then lost in a failover. That is safe: a holder is told before anybody else gets "
                    "its lock"
                ),
                f"to keep leases through a failover, use ttl_s={suggestion.outlasts_s:.0f}, or let the servers "
                "detect a failed primary sooner",
            )
        )
    return found
