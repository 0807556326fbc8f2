"""Checks whether a Redis server's eviction policy (``maxmemory-policy``) is safe for a replicated store. No I/O.

With eviction, Redis silently deletes keys when its memory is full. It may delete the store's values, its tombstones, or
the record in which the server keeps its own status.

The ``volatile-…`` policies delete only keys with an expiry time. But most values and tombstones have one, so they are
at risk under those policies too.
"""

from __future__ import annotations

from ..data.requests import ProbeReply

NO_EVICTION = "noeviction"

CACHE_POLICIES = (
    NO_EVICTION,
    "allkeys-lru",
    "allkeys-lfu",
    "volatile-lru",
    "volatile-lfu",
    "volatile-ttl",
    "volatile-random",
)
"""The Redis eviction policies that are allowed when the store is used as a cache.

Each server keeps its own status in a key that must not be evicted. The ``volatile-…`` policies spare that key because
it has no TTL. The LRU and LFU policies spare it because it is read constantly.
"""


def eviction_trouble(node: ProbeReply, *, strict: bool) -> str:
    """Return a message that explains why the ``maxmemory-policy`` of a Redis server is unsafe for the
    store, or "" if it is safe.
    """
    # A `strict` key-value store must never lose a write, so no eviction is safe for it. A cache can tolerate the
    # policies in `CACHE_POLICIES`.
    policy = node.evicts
    if not policy or (not strict and policy in CACHE_POLICIES):
        return ""
    if strict:
        return (
            f"deletes stored values when its memory is full (maxmemory-policy {policy}), so acknowledged "
            f"writes can be lost; set maxmemory-policy {NO_EVICTION}"
        )
    return (
        f"may evict the key with the node's status when its memory is full (maxmemory-policy {policy}); set "
        "maxmemory-policy allkeys-lru or allkeys-lfu, which spare that key"
    )
