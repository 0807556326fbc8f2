"""Eviction: removing another client from the queue of a lock."""

from __future__ import annotations

from ..model import Turnstile
from .session import Session


async def remove_claim(session: Session, turnstile: Turnstile, claim_id: str) -> None:
    """Take a lock away from another client, or remove the client from the queue of the lock.

    Raises `Unavailable` if the engine does not answer.
    """
    # The first `leave` request removes the client from the queue. The second one stores a tombstone (a record of the
    # removal), which tells that client that it has lost its place.
    for tombstone in (False, True):
        await session.call(session.engine.leave(turnstile, claim_id, tombstone))
