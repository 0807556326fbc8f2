"""Eviction: removing another client from the queue of a lock."""

from __future__ import annotations

from ..model import Turnstile
from .session import Session


async def remove_claim(session: Session, turnstile: Turnstile, claim_id: str) -> None:
    """Take a lock away from another client, or remove the client from the queue of the lock.

    Raises `Unavailable` if the engine does not answer.
    """
    # Send two requests, in this order. The first deletes the evicted client's queue entry. The second leaves a
    # tombstone, so that a delayed request cannot bring the entry back. With a single request, the evicted client could
    # think that it had released the lock itself.
    for tombstone in (False, True):
        await session.call(session.engine.leave(turnstile, claim_id, tombstone))
