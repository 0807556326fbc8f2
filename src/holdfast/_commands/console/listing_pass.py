"""One listing of all names, read in slices so that the console's other polls go on meanwhile."""

from ...model import Turnstile
from ..core_access import Session
from ..status.internal import is_internal
from ..status.pages import MOST_MARKS, Pages
from .pacing import MOST_TRIPS

SLICE_S = 0.1

SHORT_PAGES = 2
"""The first and the last page of a scan visit fewer keys than the others."""


class ListingPass:
    """A listing that is under way, without internal locks.

    It finds at most `MOST_MARKS` marks, or none if the console ``keeps_marks``.
    """

    def __init__(self, session: Session, *, keeps_marks: bool) -> None:
        self.keeps_marks = keeps_marks
        self.pages = Pages(session, "", 0 if keeps_marks else MOST_MARKS)
        self.found: dict[str, Turnstile] = {}
        self.began = session.runtime.now()
        self._session = session
        self._pages_s: list[float] = []
        self._trips = 0  # at most

    @property
    def took_s(self) -> float:
        """The time spent on pages, without the time between the slices."""
        return sum(self._pages_s)

    async def read_slice(self) -> None:
        """Read pages for about `SLICE_S`, or to the end."""
        now = self._session.runtime.now
        until = now() + SLICE_S
        while not self.pages.is_at_end and (began := now()) < until:
            turnstiles = [listed.turnstile for listed in await self.pages.read()]
            self.found |= {turnstile.address: turnstile for turnstile in turnstiles if not is_internal(turnstile)}
            self._pages_s.append(now() - began)
            self._trips += MOST_TRIPS if turnstiles else 1

    def time_without_network_s(self, round_trip_s: float) -> float:
        return max(0.0, self.took_s - self._trips * round_trip_s)

    def estimate_scan_s(self, round_trip_s: float) -> float:
        """Estimate the server's part of `took_s`, for an engine whose pages each visit equally many keys."""
        *others_s, slowest_s = sorted(self._pages_s)
        # One page may have waited for a stalled server. Taken as work, that would put off the next listing for minutes.
        pages_s = [*others_s, min(slowest_s, max([SLICE_S, *others_s]))]
        count = len(pages_s)
        undisturbed_s = sum(pages_s)
        if count > SHORT_PAGES:
            # On a busy machine, other work delays most pages. The fastest tenth shows what a page itself takes.
            undisturbed_s = min(undisturbed_s, count * pages_s[max(SHORT_PAGES, count // 10)])
        return max(0.0, undisturbed_s - self._trips * round_trip_s)
