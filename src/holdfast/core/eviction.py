"""Eviction: removing another client from the queue of a lock."""

from __future__ import annotations

from ..model import Turnstile
from .session import Session


async def remove_claim(session: Session, turnstile: Turnstile, claim_id: str) -> None:
    """Take a lock away from another client, or remove the client from the queue of the lock.

    Raises `Unavailable` if the engine does not answer.
    """
    # First delete the client's queue entry. Then store a tombstone, so that a delayed request cannot bring the entry
    # back. The steps are separate because a tombstone records whether it replaced an entry. If it did, the evicted
    # client's own release would be reported as a success.
    for tombstone in (False, True):
        await session.call(session.engine.leave(turnstile, claim_id, tombstone))
