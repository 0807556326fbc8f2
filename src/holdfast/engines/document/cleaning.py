"""Computes how long each of holdfast's stored documents must be kept, for databases that can
expire old data themselves.
"""

from __future__ import annotations

import json

SPARE_S = 86400.0
"""How many extra seconds an unused record is kept before the database may delete it.

A lock's record holds its last fencing token. Once the record is gone, the next token is simply the current time. This
margin keeps that token above the old ones, even if the clock is wrong by up to a day.
"""


def keep_s(key: str, text: str) -> float | None:
    """Return how many seconds a database record must be kept after its last write, or None if it must be kept forever.

    ``key`` is the record's key, and ``text`` is its JSON content. The result is for databases that can delete
    old records automatically.
    """
    # A lock's queue is rewritten at every lease renewal. So if it has not been written for as long as its longest lease
    # lasts, all its leases have expired, and it may be deleted.
    if key.startswith(("bell.", "probe.")):
        return SPARE_S
    if not key.startswith("queue."):
        return None
    return SPARE_S + max((claim["ttl"] for claim in json.loads(text).get("claims", ())), default=0.0)
