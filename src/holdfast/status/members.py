"""Reports whether each member of a group or election is healthy, based on how soon its lease will expire."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from ..core.groups.failure_detector import EXPECTED_SHARE, THRESHOLD, FailureDetector
from ..model import ClaimView

ALIVE, SUSPECT = "alive", "suspect"


@dataclass(frozen=True, slots=True)
class MemberStatus:
    """The status of one process in a group or leader election.

    ``claim`` describes the lease that keeps the process a member. ``health`` is `ALIVE`, or `SUSPECT` if the process is
    late in renewing that lease.
    """

    claim: ClaimView
    health: str = ALIVE


class LeaseLengths:
    """Estimates the TTLs of other clients' leases, since servers report only how much time a lease has left.

    Just after a renewal, a lease has its whole TTL left. So the highest value seen is a good estimate.
    """

    def __init__(self, shows_renewals: bool = True) -> None:
        # Whether the lock server reports a real countdown for each lease, one that restarts when the lease is
        # renewed. Not all servers do.
        self._shows_renewals = shows_renewals
        # Maps each lease's id to two remaining times: the longest seen so far, and the latest.
        self._seen: dict[str, tuple[float, float]] = {}
        self._renewed: set[str] = set()

    def judge(self, claims: Iterable[ClaimView]) -> tuple[MemberStatus, ...]:
        """Return whether each process in a cluster is "alive" or "suspect". A process is suspect if it is
        late in renewing its lease.

        ``claims`` has one entry per process, with the time left on its lease.
        """
        claims = list(claims)
        for claim in claims:
            longest, last = self._seen.get(claim.id, (0.0, claim.remaining_s))
            if claim.remaining_s > last:
                self._renewed.add(claim.id)
            self._seen[claim.id] = max(longest, claim.remaining_s), claim.remaining_s
        beside_s = max((claim.remaining_s for claim in claims), default=0.0)
        return tuple(
            MemberStatus(claim, _health(claim.remaining_s, self._length_s(claim, beside_s))) for claim in claims
        )

    def _length_s(self, claim: ClaimView, beside_s: float) -> float:
        longest, _ = self._seen[claim.id]
        if not self._shows_renewals:
            return claim.remaining_s
        # The server reports only the time left on a lease, so take the most ever seen as its TTL. Before we have seen a
        # renewal, that may be far too low. Other members probably use the same TTL, so also consider the most time left
        # on their leases, `beside_s`.
        return longest if claim.id in self._renewed else max(longest, beside_s)

    def keep(self, ids: set[str]) -> None:
        """Discard this object's cached data for all leases whose IDs are not in ``ids``."""
        self._seen = {id: seen for id, seen in self._seen.items() if id in ids}
        self._renewed &= ids


def _health(remaining_s: float, length_s: float) -> str:
    """Judge the health of a group member whose lease of ``length_s`` seconds has ``remaining_s`` seconds left. Return
    `SUSPECT` if it has probably missed a renewal, else `ALIVE`.
    """
    phi = FailureDetector(length_s * EXPECTED_SHARE).phi(length_s - remaining_s)
    return SUSPECT if phi >= THRESHOLD else ALIVE
