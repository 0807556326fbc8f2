"""Judges the eviction policies of Redis servers: which ones a store can live with. No I/O.

A server that evicts keys deletes some of them whenever its memory is full, without an error. A store's values, its
tombstones and the node's marker are all keys, and most of the first two have a lifetime, so that the policies
``volatile-…`` delete them as well.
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
"""The policies that a cache accepts. They never evict the marker: it has no lifetime, and is read all the time."""


def eviction_trouble(node: ProbeReply, *, strict: bool) -> str:
    """Return a message that explains why the ``maxmemory-policy`` of a Redis server is unsafe for the
    store, or "" if it is safe.
    """
    # `strict` says whether the store must not lose acknowledged writes.
    policy = node.evicts
    if not policy or (not strict and policy in CACHE_POLICIES):
        return ""
    if strict:
        return (
            f"deletes acknowledged values when its memory is full (maxmemory-policy {policy}); "
            f"set maxmemory-policy {NO_EVICTION}"
        )
    return (
        f"may delete its own state when its memory is full (maxmemory-policy {policy}); set maxmemory-policy "
        "allkeys-lru or allkeys-lfu"
    )
