"""Finds the elections and sets of partitions that have had members. A listing has only those that still do."""

from __future__ import annotations

from ...contract import as_listing_cells
from ..core_access import Session
from ..status.overview import RECORDED

OF_JOBS = "partitions:each:"
"""How the addresses of jobs' partitions begin. They stay when a job has finished, which is no outage."""


async def list_recorded(session: Session) -> list[str]:
    """Return the sorted addresses of those that have a record. The list is empty if the engine cannot list cells."""
    engine = as_listing_cells(session.engine)
    if engine is None:
        return []
    prefixes = [f"{kind}:" for kind in RECORDED]
    page = await session.call(engine.cell_names(prefixes))
    found = set(page.found)
    while page.next:
        page = await session.call(engine.cell_names(prefixes, page.next))
        found.update(page.found)
    return sorted(address for address in found if not address.startswith(OF_JOBS))
