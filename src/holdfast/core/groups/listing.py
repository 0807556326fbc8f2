"""Lists the claims of a watched turnstile, in a large group only if they have changed.

Often each member watches its group. If each listed it at every look, the cost would grow with the square of its size.
"""

from ...contract import as_summarizing, glance_at
from ...model import NEVER_S, SMALL_GROUP, Snapshot, Turnstile
from ..session import Session

REST_S = 0.01
REST_MOST_S = 2.5
"""For how long changes gather after a listing: ``REST_S`` for each claim beyond `SMALL_GROUP`, up to a limit."""


class WatchedClaims:
    """The last listing of one watch."""

    def __init__(self, session: Session, turnstile: Turnstile) -> None:
        self._session = session
        self._turnstile = turnstile
        self._summary: object = None
        self._is_outdated = True
        self._reuses = 0  # how many more looks may do without fresh times
        self.snapshot = Snapshot(turnstile.kind, turnstile.name, 0)
        self.rest_until = -NEVER_S

    def invalidate(self) -> None:
        self._is_outdated = True

    async def refresh(self) -> None:
        """Bring the admitted claims of `snapshot` up to date. Their times may be outdated, as in `Glances.glance`."""
        session = self._session
        engine = session.engine
        summarizing = as_summarizing(engine) if len(self.snapshot.claims) > SMALL_GROUP else None
        if summarizing is not None:
            # The summary is read first, so that a change between the two requests shows in the next one.
            summary = await session.call(summarizing.summary(self._turnstile))
            if self._reuses > 0 and not self._is_outdated and summary == self._summary:
                self._reuses -= 1
                return
            self.invalidate()  # the listing may fail
            self._summary = summary
        # In a deploy, all watchers list again and again. Reading only the new members keeps the server from filling up.
        reuses_claims = self._reuses > 0 and self._turnstile.kind == "group" and summarizing
        known = self.snapshot.claims if reuses_claims else ()
        self.snapshot = await session.call(glance_at(engine, self._turnstile, known))
        self._is_outdated = False
        size = 0 if summarizing is None else len(self.snapshot.claims)
        # Rare listings refresh the times. Together, those of all members cost as much as in a small group.
        self._reuses = self._reuses - 1 if known else size**2 // SMALL_GROUP**2 - 1
        self.rest_until = session.runtime.now() + min(REST_MOST_S, REST_S * (size - SMALL_GROUP))
