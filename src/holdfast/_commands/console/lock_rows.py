"""A lock as the console's page gets it."""

from typing import Any

from ...contract import Capabilities
from ...model import Snapshot
from ..status.document import lock_as_dict
from ..status.holders import MUTEX, LinkedLock
from ..status.listing import shown_owner


def lock_row(stored: Snapshot, engine: Capabilities) -> dict[str, Any] | None:
    """Return the row of a lock, or None for a mutex whose claims are in the row of its shared lock.

    A claim that waits in the mutex's queue has that ``kind``, since it would be evicted from there.
    """
    lock = stored
    in_mutex: set[str] = set()
    if isinstance(stored, LinkedLock):
        if stored.kind == MUTEX:
            return None
        lock = stored.joined()
        in_mutex = {claim.id for claim in stored.mutex.claims}
    row = lock_as_dict(lock, times_waits=engine.times_waits, shows_renewals=engine.shows_renewals)
    for claim in row["claims"]:
        claim["owner"] = shown_owner(lock.kind, claim["owner"])
        if claim["id"] in in_mutex:
            claim["kind"] = MUTEX
    waiting = sum(claim["waits"] for claim in row["claims"])
    return {**row, "holders": len(lock.claims) - waiting, "waiting": waiting}
