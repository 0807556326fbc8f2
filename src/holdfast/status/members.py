"""The members of groups and elections, and their health, judged by the time that their leases have left."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from ..core.groups.failure_detector import EXPECTED_SHARE, THRESHOLD, FailureDetector
from ..model import ClaimView

ALIVE, SUSPECT = "alive", "suspect"


@dataclass(frozen=True, slots=True)
class MemberStatus:
    """A member of a group or election, and whether a renewal of its lease is overdue (`SUSPECT`)."""

    claim: ClaimView
    health: str = ALIVE


class LeaseLengths:
    """An estimator of the TTLs of other clients' leases, needed because servers report only a lease's remaining time.

    A lease's TTL is estimated as the longest remaining time ever seen for it. That may be too low until the
    lease has been seen to be renewed. Until then, the estimate is at least the longest remaining time of
    any member of the same group.
    """

    def __init__(self, shows_renewals: bool = True) -> None:
        # This is True if the backend reports a lease's remaining time in a way that reveals when it was renewed.
        self._shows_renewals = shows_renewals
        # Maps the id of each observed lease to the longest and the most recent remaining time that were seen for it.
        self._seen: dict[str, tuple[float, float]] = {}
        self._renewed: set[str] = set()

    def judge(self, claims: Iterable[ClaimView]) -> tuple[MemberStatus, ...]:
        """Return the health of each group member from the time left on its lease (in ``claims``): alive, or suspect
        if its renewal is overdue.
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
        return longest if claim.id in self._renewed else max(longest, beside_s)

    def keep(self, ids: set[str]) -> None:
        """Forget the estimated TTLs of all leases except those in ``ids``."""
        self._seen = {id: seen for id, seen in self._seen.items() if id in ids}
        self._renewed &= ids


def _health(remaining_s: float, length_s: float) -> str:
    """Judge the health of a group member whose lease of ``length_s`` seconds has ``remaining_s`` seconds left. Return
    `SUSPECT` if it has probably missed a renewal, else `ALIVE`.
    """
    phi = FailureDetector(length_s * EXPECTED_SHARE).phi(length_s - remaining_s)
    return SUSPECT if phi >= THRESHOLD else ALIVE
