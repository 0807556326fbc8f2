"""Eviction: removing another client from the queue of a lock."""

from __future__ import annotations

from ..model import Turnstile
from .session import Session


async def remove_claim(session: Session, turnstile: Turnstile, claim_id: str) -> None:
    """Take a lock away from another client, or remove the client from the queue of the lock.

    Raises `Unavailable` if the engine does not answer.
    """
    # Evict in two steps. The first request deletes the client's entry from the lock's queue. The second stores a
    # tombstone, which stops delayed requests from bringing the entry back. A combined request could make the evicted
    # client mistake the eviction for its own release.
    for tombstone in (False, True):
        await session.call(session.engine.leave(turnstile, claim_id, tombstone))
