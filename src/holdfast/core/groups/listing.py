"""Lists the claims of a watched turnstile, in a large group only if they have changed.

Often each member watches its group. If each listed it at every look, the cost would grow with the square of its size.
"""

from __future__ import annotations

from ...contract import as_summarizing, glance_at
from ...model import NEVER_S, Snapshot, Turnstile
from ..session import Session

SMALL_GROUP = 50
"""Up to so many claims are listed at every look."""

REST_S = 0.01
REST_MOST_S = 2.5
"""For how long changes gather after a listing: ``REST_S`` for each claim beyond `SMALL_GROUP`, up to a limit."""


class WatchedClaims:
    """The last listing of one watch."""

    def __init__(self, session: Session, turnstile: Turnstile) -> None:
        self._session = session
        self._turnstile = turnstile
        self._summary: object = None
        self._reuses = 0
        self.snapshot = Snapshot(turnstile.kind, turnstile.name, 0)
        self.rest_until = -NEVER_S

    def invalidate(self) -> None:
        self._reuses = 0

    async def refresh(self, *, is_timed: bool = False) -> bool:
        """Bring the admitted claims of `snapshot` up to date. Return False if it was kept, with its outdated times.

        Unless ``is_timed``, an engine that signals each expiry may give whole TTLs as the times left.
        """
        session = self._session
        engine = session.engine
        summarizing = as_summarizing(engine) if len(self.snapshot.claims) > SMALL_GROUP else None
        if summarizing is not None:
            # The summary is read first, so that a change between the two requests shows in the next one.
            summary = await session.call(summarizing.summary(self._turnstile))
            if self._reuses > 0 and summary == self._summary:
                self._reuses -= 1
                return False
            self.invalidate()  # the listing may fail
            self._summary = summary
        request = engine.look(self._turnstile) if is_timed else glance_at(engine, self._turnstile)
        self.snapshot = await session.call(request)
        size = 0 if summarizing is None else len(self.snapshot.claims)
        # Rare listings refresh the times. Together, those of all members cost as much as in a small group.
        self._reuses = size**2 // SMALL_GROUP**2 - 1
        self.rest_until = session.runtime.now() + min(REST_MOST_S, REST_S * (size - SMALL_GROUP))
        return True
