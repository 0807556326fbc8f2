"""Eviction: removing another client from the queue of a lock."""

from __future__ import annotations

from ..model import Turnstile
from .session import Session


async def remove_claim(session: Session, turnstile: Turnstile, claim_id: str) -> None:
    """Evict another client from the lock ``turnstile``, whether it holds the lock or is waiting for it. ``claim_id``
    identifies its entry in the lock's queue.

    Raises `Unavailable` if the server does not answer.
    """
    # To evict a client from a lock, we first remove it from the lock's queue. A second request then stores a tombstone,
    # so that the client's delayed requests cannot add it back.
    for tombstone in (False, True):
        # Do not merge the two requests. The tombstone would then record a successful removal, and the server would
        # repeat that answer to the evicted client. Its `release()` would succeed, instead of reporting the lost lock.
        await session.call(session.engine.leave(turnstile, claim_id, tombstone))
