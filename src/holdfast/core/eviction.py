"""Eviction: removing another client from the queue of a lock."""

from __future__ import annotations

from ..model import Turnstile
from .session import Session


async def remove_claim(session: Session, turnstile: Turnstile, claim_id: str) -> None:
    """Evict another client from the lock ``turnstile``, whether it holds the lock or is waiting for it. ``claim_id``
    identifies its entry in the lock's queue.

    Raises `Unavailable` if the server does not answer.
    """
    # Delete the client's queue entry, then store a tombstone so that a delayed request cannot bring it back. Do not
    # merge the two requests. The tombstone would then look like the client's own release, and the client would not
    # learn on releasing that it had lost the lock.
    for tombstone in (False, True):
        await session.call(session.engine.leave(turnstile, claim_id, tombstone))
