"""The pages of an engine's listing, with only as many records of `once` as are wanted. There may be millions."""

from ...contract import Request, as_skipping_marks
from ...model import MARK, NEVER_S, Listed, Page, is_named
from ..core_access import Session
from .recovery_delay import is_delay_mark

MOST_MARKS = 100
"""How many records of `once` a shortened listing reads, unless its prefix asks for them."""

MARK_NAMES = ("done:", "begun:", "queued", "uncommitted#")
"""How the names of the records begin."""


def asks_for_marks(prefix: str) -> bool:
    """Return whether ``prefix`` spells out the kind of the records, or how their names begin."""
    return prefix.startswith((f"{MARK}:", *MARK_NAMES))


def _may_match_marks(prefix: str) -> bool:
    return asks_for_marks(prefix) or any(is_named(f"{MARK}:{name}", prefix) for name in MARK_NAMES)


class Pages:
    """One pass through the turnstiles under ``prefix``, with at most ``most_marks`` marks, or all if that is None."""

    def __init__(self, session: Session, prefix: str, most_marks: int | None) -> None:
        self.is_at_end = False
        self.has_more_marks = False
        """Whether a mark was found beyond ``most_marks``. With a limit of 0, none is looked for."""
        self._session = session
        self._prefix = prefix
        self._most_marks = most_marks if _may_match_marks(prefix) else 0
        self._marks = 0
        self._seen: set[str] = set()
        self._start = ""

    async def read(self, give_up_at: float = NEVER_S) -> list[Listed]:
        """Return the turnstiles of the next page that were on no earlier one."""
        page = await self._session.call(self._request(), give_up_at)
        self._start = page.next
        self.is_at_end = not page.next
        found: list[Listed] = []
        for listed in page.found:
            turnstile = listed.turnstile
            if turnstile.address in self._seen or is_delay_mark(turnstile):
                continue
            if turnstile.kind == MARK:
                if self._marks == self._most_marks:
                    self.has_more_marks = self._marks > 0
                    continue
                self._marks += 1
            self._seen.add(turnstile.address)
            found.append(listed)
        return found

    def _request(self) -> Request[Page]:
        engine = self._session.engine
        wants_no_marks = self.has_more_marks or self._most_marks == 0
        if wants_no_marks and (skipping := as_skipping_marks(engine)) is not None:
            return skipping.page_without_marks(self._prefix, self._start)
        return engine.page(self._prefix, self._start)
