"""Checks whether a Redis server's ``maxmemory-policy`` is safe for a store. No I/O.

Eviction silently deletes values, tombstones or the marker. The ``volatile-…`` policies delete only keys that expire,
but most values and tombstones do.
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
"""The policies that spare the marker: ``volatile-…`` since it has no TTL, LRU and LFU since it is read constantly."""


def eviction_trouble(node: ProbeReply, *, strict: bool) -> str:
    """Return why the node's policy is unsafe, or "". A strict store tolerates no eviction."""
    policy = node.evicts
    if not policy or (not strict and policy in CACHE_POLICIES):
        return ""
    if strict:
        return (
            f"deletes values when its memory is full (maxmemory-policy {policy}), so acknowledged "
            f"writes can be lost; set maxmemory-policy {NO_EVICTION}"
        )
    return (
        f"may evict the key with the node's status when its memory is full (maxmemory-policy {policy}); set "
        "maxmemory-policy allkeys-lru or allkeys-lfu, which spare that key"
    )
