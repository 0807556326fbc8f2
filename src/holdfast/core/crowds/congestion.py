"""Judges whether the callers of many locks together ask for more than the engine serves, though no queue is long."""

from __future__ import annotations

from collections import deque

from ...model import NEVER_S
from ..renewal.pacer import Pacer
from .overload import GIVE_UPS_WITHIN_S, LASTS_S

LOCKS = 8
LAST_GIVE_UPS = 32
"""A client is congested while its last give-ups came within `GIVE_UPS_WITHIN_S`, and concerned `LOCKS` locks."""

ENTERS = 8
"""A congestion begins only with so many enters under way, or with failures. Otherwise the locks are just held."""


class Congestion:
    """One client's state. Until ``until``, each lock with a lobby is overloaded, and the ushers take ``turns``."""

    def __init__(self, enters: Pacer, turns: Pacer) -> None:
        self.turns = turns
        self.until = -NEVER_S
        self._enters = enters
        self._times: deque[float] = deque(maxlen=LAST_GIVE_UPS)
        self._addresses: deque[str] = deque(maxlen=LAST_GIVE_UPS)

    def is_jammed(self, now: float) -> bool:
        """Return whether even the sole caller of a lock has to wait inside, since enough such callers are asking."""
        return now < self.until and self._enters.under_way >= self.turns.under_way + ENTERS

    def note_give_up(self, now: float, address: str, *, has_failed: bool) -> None:
        """Take in that a caller has given up. ``has_failed``: so has the last request for its lock."""
        if now >= self.until and self._enters.under_way < ENTERS and not has_failed:
            return
        self._times.append(now)
        self._addresses.append(address)
        if now - self._times[0] <= GIVE_UPS_WITHIN_S and len(set(self._addresses.copy())) >= LOCKS:
            self.until = now + LASTS_S
