"""Finds the elections and sets of partitions that have had members. A listing has only those that still do."""

from collections.abc import Container

from ...contract import ListsCells, as_listing_cells
from ...errors import HoldfastError
from ...model import NEVER_S
from ..core_access import Session
from ..status.follow import MOST_DESERTED
from ..status.overview import RECORDED, is_record, read_records

PREFIXES = tuple(f"{kind}:" for kind in RECORDED)

OF_JOBS = "partitions:each:"
"""How the addresses of jobs' partitions begin. They stay when a job has finished, which is no outage."""

PAGES_AT_ONCE = 10
"""How many pages one step reads. Redis visits every key of its database, and the console must not wait for that."""

RETRY_S = 30.0


class DesertedSearch:
    """One search through the engine's cells, in steps. It finds nothing if the engine cannot list cells."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._start = ""  # of the next page
        self._due_at = 0.0

    async def step(self, known: Container[str]) -> list[str]:
        """Continue the search, and return at most `MOST_DESERTED` addresses that are not ``known``."""
        engine = as_listing_cells(self._session.engine)
        now = self._session.runtime.now
        if engine is None or now() < self._due_at:
            return []
        try:
            names = await self._list(engine)
            new = sorted(name for name in names if name not in known and not name.startswith(OF_JOBS))
            cells = await read_records(self._session, new[:MOST_DESERTED])
        except HoldfastError:
            # The other polls tell whether this is an outage. Another server may answer next, so the cursor is dropped.
            self._start = ""
            self._due_at = now() + RETRY_S
            return []
        if not self._start:
            self._due_at = NEVER_S
        # A program's own cell may have such a name too.
        return [address for address, value in cells.items() if is_record(address, value)]

    async def _list(self, engine: ListsCells) -> set[str]:
        names: set[str] = set()
        for _ in range(PAGES_AT_ONCE):
            page = await self._session.call(engine.cell_names(PREFIXES, self._start))
            names.update(page.found)
            self._start = page.next
            if not page.next:
                break
        return names
