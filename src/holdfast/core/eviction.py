"""Eviction: removing another client from the queue of a lock."""

from __future__ import annotations

from ..model import Turnstile
from .session import Session


async def remove_claim(session: Session, turnstile: Turnstile, claim_id: str) -> None:
    """Evict another client from the lock ``turnstile``, whether it holds the lock or is waiting for it. ``claim_id``
    identifies its entry in the lock's queue.

    Raises `Unavailable` if the server does not answer.
    """
    # Evict the client with two requests. The first removes it from the lock. The second stores a tombstone, which stops
    # a delayed request from adding it back. A single request that does both looks like a normal release, so the evicted
    # client's `release()` would not report the lost lock.
    for tombstone in (False, True):
        await session.call(session.engine.leave(turnstile, claim_id, tombstone))
