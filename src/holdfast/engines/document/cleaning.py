"""Computes how long each of holdfast's stored documents must be kept, for databases that can
expire old data themselves.
"""

from __future__ import annotations

import json

SPARE_S = 86400.0
"""How much longer than necessary a document is kept. New tokens come from clocks, which may be wrong by less."""


def keep_s(key: str, text: str) -> float | None:
    """Return for how many seconds after its last write a stored document must be kept, or None
    if it must be kept forever.

    ``key`` and ``text`` are the document's key and JSON content. Stores that expire documents by themselves use this.
    """
    # Keep a lock's queue for the longest lease TTL in it, plus a margin. Every renewal rewrites the queue, so all its
    # leases have expired if it goes unwritten for that long.
    if key.startswith(("bell.", "probe.")):
        return SPARE_S
    if not key.startswith("queue."):
        return None
    return SPARE_S + max((claim["ttl"] for claim in json.loads(text).get("claims", ())), default=0.0)
