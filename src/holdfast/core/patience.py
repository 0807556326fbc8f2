"""How long a client goes on trying to reach its engine."""

from __future__ import annotations

from .._util.messages import NAME_UNANSWERED
from ..continuity import Continuity
from ..model import NEVER_S

PATIENCE_S = 5.0

NO_WAIT = -NEVER_S
"""The deadline of a caller with ``timeout_s=0``. It does not wait for the lock, but it does wait for the engine."""


def requests_until(deadline: float) -> float:
    """Return the deadline for a caller's requests, given its ``deadline`` for the lock."""
    return NEVER_S if deadline == NO_WAIT else deadline


class Patience:
    """The option ``patience_s``. Unless that was given, a caller's own timeout counts if the fault can pass."""

    def __init__(self, given_s: float | None, continuity: Continuity) -> None:
        self.seconds = PATIENCE_S if given_s is None else given_s
        self.continuity = continuity
        self._is_given = given_s is not None
        self._resolving_at = -NEVER_S  # when an attempt last ended while the server's name was being looked up

    def note_failure(self, error: Exception, now: float) -> None:
        """Learn why an attempt has failed."""
        if NAME_UNANSWERED in str(error):
            self._resolving_at = now

    def ends_at(self, since: float, give_up_at: float) -> float:
        """Return when a caller gives up that has had no answer ``since`` then, and whose timeout is ``give_up_at``."""
        if self._is_given or give_up_at == NEVER_S:
            return min(since + self.seconds, give_up_at)
        # Until some server has answered, the address may be wrong, and nobody wants to wait a minute to learn that.
        # A slow look-up says nothing about the address, so its time does not count.
        if not self.continuity.is_reached:
            return min(max(since, self._resolving_at) + self.seconds, give_up_at)
        return give_up_at
