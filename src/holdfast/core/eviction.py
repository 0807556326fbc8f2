"""Eviction: removing another client from the queue of a lock."""

from __future__ import annotations

from ..model import Turnstile
from .session import Session


async def remove_claim(session: Session, turnstile: Turnstile, claim_id: str) -> None:
    """Evict another client from the lock ``turnstile``, whether it holds the lock or is waiting for it. ``claim_id``
    identifies its entry in the lock's queue.

    Raises `Unavailable` if the server does not answer.
    """
    # Evicting a client from a lock takes two requests. The first removes the client. The second stores a tombstone,
    # which stops that client's delayed requests from adding it back.
    for tombstone in (False, True):
        # Do not merge the two requests. If we did, the client's own `release()` would look like a retry of our request.
        # It would succeed, instead of reporting that the lock was lost.
        await session.call(session.engine.leave(turnstile, claim_id, tombstone))
