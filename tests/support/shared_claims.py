"""Shared claims, for tests that talk to an engine without a client."""

from holdfast.model import Claim, ClaimStatus, SharedClaim, Turnstile
from holdfast.testing.contract.seats import Seat


def shared(claim: Claim, followers: int = 3) -> SharedClaim:
    claim = SharedClaim(*claim)
    claim.followers = followers
    return claim


def enter_shared(seat: Seat, turnstile: Turnstile, id: str, followers: int = 3, ttl_s: float = 30.0) -> ClaimStatus:
    return seat.enter(turnstile, shared(seat.claim(id, turnstile.capacity, ttl_s), followers))


def tokens_of(status: ClaimStatus) -> list[int]:
    """Return the spare tokens of a claim, and then its own."""
    return list(range(status.token - status.spare, status.token + 1))
