"""The recovery delay, as the commands show it."""

from collections import deque
from typing import NamedTuple

from ...errors import HoldfastError
from ...model import Turnstile
from ..core_access import DELAY_MARKS, Session, current_delay, last_delay

REMEMBERED = 10
"""How many past recovery delays a poller keeps."""

NOTICE_S = 5.0
"""A loss is dated at its latest possible time, so the engine may have admitted claims this long before that date."""


class DelayStatus(NamedTuple):
    """Why free locks are held back, and until when at the latest, in seconds since 1970."""

    why: str
    until: float


class PastDelay(NamedTuple):
    """A recovery delay that began ``after`` one time, and lasted at most ``until`` another, in seconds since 1970."""

    after: float
    until: float


class DelayHistory:
    """The recovery delays that a poller has seen end.

    Clients keep a delay by themselves, so the engine counts it as time for which their admitted claims have held.
    """

    def __init__(self) -> None:
        self.past = deque[PastDelay](maxlen=REMEMBERED)
        self._current: DelayStatus | None = None
        self._clear_at = 0.0  # when a poll last found no delay

    def note(self, delay: DelayStatus | None, now: float) -> None:
        """Note what a poll has found."""
        if delay is None:
            if self._current is not None:
                self.past.append(PastDelay(self._clear_at, min(self._current.until, now)))
            self._clear_at = now
        self._current = delay


async def read_delay(session: Session, known: DelayStatus | None = None) -> DelayStatus | None:
    """Return the recovery delay, or None. If it cannot be read, return the ``known`` one for as long as that lasts."""
    try:
        delay = await current_delay(session)
    except HoldfastError:
        return known if known is not None and known.until > session.runtime.wall() else None
    return None if delay is None else DelayStatus(delay.why, session.runtime.wall() + delay.left_s)


def recorded_delays(session: Session) -> tuple[PastDelay, ...]:
    """Return the delay after the last loss that the engine has a record of, if any. Call `read_delay` first."""
    last = last_delay(session)
    if last is None:
        return ()
    now = session.runtime.now()
    wall = session.runtime.wall()
    lost_at, ended_at = last
    return (PastDelay(wall - (now - lost_at) - NOTICE_S, wall - max(0.0, now - ended_at)),)


def is_delay_mark(turnstile: Turnstile) -> bool:
    """Return whether this is a mark through which clients share a recovery delay. It is nobody's lock or key."""
    return turnstile.address in DELAY_MARKS
