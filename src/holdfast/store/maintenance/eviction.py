"""Checks whether a Redis server's ``maxmemory-policy`` is safe for a store. No I/O.

Eviction silently deletes values, tombstones or the marker. The ``volatile-…`` policies delete only keys that expire,
but most values and tombstones do.
"""

from __future__ import annotations

from ..data.requests import ProbeReply

CACHE_POLICIES = ("volatile-", "allkeys-lru", "allkeys-lfu")
"""How the policies begin that spare the marker, which has no TTL and is read constantly."""


def eviction_trouble(node: ProbeReply, *, strict: bool) -> str:
    """Return why the node's policy is unsafe, or "". A strict store tolerates no eviction."""
    policy = node.evicts
    if not policy or (not strict and policy.startswith(CACHE_POLICIES)):
        return ""
    if strict:
        return (
            f"deletes values when its memory is full (maxmemory-policy {policy}), so acknowledged "
            "writes can be lost; set maxmemory-policy noeviction"
        )
    return (
        f"may evict the key with the node's status when its memory is full (maxmemory-policy {policy}); set "
        "maxmemory-policy allkeys-lru or allkeys-lfu, which spare that key"
    )
