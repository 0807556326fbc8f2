"""When a document is certainly not needed any more, for stores that can delete old documents by themselves."""

from __future__ import annotations

import json

SPARE_S = 86400.0
"""How much longer than necessary a document is kept. New tokens come from clocks, which may be wrong by less."""


def keep_s(key: str, text: str) -> float | None:
    """Return for how many seconds after its last write a stored document must be kept, or None
    if it must be kept forever.

    ``key`` and ``text`` are the document's key and JSON content. Stores that expire documents by themselves use this.
    """
    # Every lease renewal rewrites the document that stores the lock's queue. So if that document has not been written
    # for longer than the longest TTL in it, all its leases have expired.
    if key.startswith(("bell.", "probe.")):
        return SPARE_S
    if not key.startswith("queue."):
        return None
    return SPARE_S + max((claim["ttl"] for claim in json.loads(text).get("claims", ())), default=0.0)
