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
    """Return the TTL to set on a record, for databases that delete old records automatically.

    The TTL is in seconds since the last write. None means that the record must never expire. ``key`` is the record's
    key, and ``text`` its JSON content.
    """
    if key.startswith(("bell.", "probe.")):
        return SPARE_S
    if not key.startswith("queue."):
        return None
    # Every lease renewal rewrites the lock's record. So once the longest TTL in the record has passed without a write,
    # all its leases have expired.
    return SPARE_S + max((claim["ttl"] for claim in json.loads(text).get("claims", ())), default=0.0)
