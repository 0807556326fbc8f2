"""Eviction: removing another client from the queue of a lock."""

from __future__ import annotations

from ..model import Turnstile
from .session import Session


async def remove_claim(session: Session, turnstile: Turnstile, claim_id: str) -> None:
    """Evict another client from the lock ``turnstile``, whether it holds the lock or is waiting for it. ``claim_id``
    identifies its entry in the lock's queue.

    Raises `Unavailable` if the server does not answer.
    """
    # First remove the evicted client from the lock. Then store a tombstone, so that a delayed message cannot add it
    # back.
    for tombstone in (False, True):
        # Keep removal and tombstone in separate requests. Otherwise the server would mistake the evicted client's own
        # release for a retry of ours, and report success instead of a lost lock.
        await session.call(session.engine.leave(turnstile, claim_id, tombstone))
