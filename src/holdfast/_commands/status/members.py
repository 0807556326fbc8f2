"""Judges the health of members by the time that is left of their leases."""

from collections.abc import Iterable
from dataclasses import dataclass

from ...model import ClaimView
from ..core_access import EXPECTED_SHARE, THRESHOLD, FailureDetector

ALIVE = "alive"
SUSPECT = "suspect"


@dataclass(frozen=True, slots=True)
class MemberStatus:
    """A member of a group or an election. ``health`` is `ALIVE`, or `SUSPECT` if its renewal is late."""

    claim: ClaimView
    health: str = ALIVE


class LeaseLengths:
    """Estimates the TTLs of other clients' leases as the most time seen left, since engines report only that."""

    def __init__(self, shows_renewals: bool = True) -> None:
        # Whether the engine's countdown of a lease restarts with each renewal.
        self._shows_renewals = shows_renewals
        # For each claim's id, the longest and the latest remaining time.
        self._seen: dict[str, tuple[float, float]] = {}
        self._renewed: set[str] = set()

    def judge(self, claims: Iterable[ClaimView]) -> tuple[MemberStatus, ...]:
        """Judge the health of the members that have these ``claims``."""
        claims = list(claims)
        for claim in claims:
            longest, last = self._seen.get(claim.id, (0.0, claim.remaining_s))
            if claim.remaining_s > last:
                self._renewed.add(claim.id)
            self._seen[claim.id] = max(longest, claim.remaining_s), claim.remaining_s
        longest_in_group_s = max((claim.remaining_s for claim in claims), default=0.0)
        return tuple(
            MemberStatus(claim, _health(claim.remaining_s, self._length_s(claim, longest_in_group_s)))
            for claim in claims
        )

    def _length_s(self, claim: ClaimView, longest_in_group_s: float) -> float:
        longest, _ = self._seen[claim.id]
        if not self._shows_renewals:
            return claim.remaining_s
        # Until a renewal is seen, the estimate may be far too low. Other members probably have the same TTL, so
        # the most time left on their leases counts too.
        return longest if claim.id in self._renewed else max(longest, longest_in_group_s)

    def keep(self, ids: set[str]) -> None:
        """Forget all claims but these."""
        self._seen = {id: seen for id, seen in self._seen.items() if id in ids}
        self._renewed &= ids


def _health(remaining_s: float, length_s: float) -> str:
    """Return `SUSPECT` if a lease of ``length_s`` has probably missed a renewal, else `ALIVE`."""
    phi = FailureDetector(length_s * EXPECTED_SHARE).phi(length_s - remaining_s)
    return SUSPECT if phi >= THRESHOLD else ALIVE
