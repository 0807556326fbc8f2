"""The pause after a loss, as the commands show it."""

from __future__ import annotations

from typing import NamedTuple

from ...core import recovery
from ...core.session import Session
from ...errors import HoldfastError
from ...model import Turnstile


class PauseStatus(NamedTuple):
    """Why free locks are held back, and until when at the latest, in seconds since 1970."""

    why: str
    until: float


async def read_pause(session: Session, known: PauseStatus | None = None) -> PauseStatus | None:
    """Return the pause, or None. If it cannot be read, return the ``known`` one for as long as that lasts."""
    try:
        pause = await recovery.current_pause(session.renewer)
    except HoldfastError:
        return known if known is not None and known.until > session.runtime.wall() else None
    return None if pause is None else PauseStatus(pause.why, session.runtime.wall() + pause.left_s)


def shares_pause(session: Session) -> bool:
    """Return whether the engine has a place where clients note a pause and its end."""
    engine = session.engine.capabilities
    return session.renewer.continuity.board is not None or recovery.keeps_marks(engine) or engine.tied


def is_pause_mark(turnstile: Turnstile) -> bool:
    """Return whether this is one of the marks through which clients share a pause. It is nobody's lock or key."""
    return turnstile.address in (recovery.LOSS.address, recovery.ENDED.address)
