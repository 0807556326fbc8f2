"""The recovery delay, as the commands show it."""

from __future__ import annotations

from typing import NamedTuple

from ...errors import HoldfastError
from ...model import Turnstile
from ..core_access import DELAY_MARKS, Session, current_delay


class DelayStatus(NamedTuple):
    """Why free locks are held back, and until when at the latest, in seconds since 1970."""

    why: str
    until: float


async def read_delay(session: Session, known: DelayStatus | None = None) -> DelayStatus | None:
    """Return the recovery delay, or None. If it cannot be read, return the ``known`` one for as long as that lasts."""
    try:
        delay = await current_delay(session)
    except HoldfastError:
        return known if known is not None and known.until > session.runtime.wall() else None
    return None if delay is None else DelayStatus(delay.why, session.runtime.wall() + delay.left_s)


def is_delay_mark(turnstile: Turnstile) -> bool:
    """Return whether this is a mark through which clients share a recovery delay. It is nobody's lock or key."""
    return turnstile.address in DELAY_MARKS
