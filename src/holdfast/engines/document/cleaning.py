"""How long a backend that expires documents by itself must keep them."""

import json

SPARE_S = 86400.0
"""How long an unused document is kept. Tokens still rise after its expiry if clocks are wrong by less than this."""


def keep_s(key: str, text: str) -> float | None:
    """Return for how many seconds after its last write a document must be kept, or None if for ever."""
    if key.startswith(("bell.", "probe.")):
        return SPARE_S
    if not key.startswith("queue."):
        return None
    # Every renewal rewrites the queue, so all its leases have expired after the longest TTL.
    return SPARE_S + max((claim["ttl"] for claim in json.loads(text).get("claims", ())), default=0.0)
