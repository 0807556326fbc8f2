"""What it means for a store that its Redis servers evict keys. No I/O.

Eviction silently deletes values, tombstones or the marker. The ``volatile-…`` policies delete only keys that expire,
but most values and tombstones do.

Redis counts each read as a use, so a plain pass over a cache would make all keys look as fresh as those in use, and as
the marker. So while a node is evicting, maintenance only *peeks* at records, and a copy inherits its original's usage.

A node counts as evicting once ``INFO`` shows three quarters of ``maxmemory`` in use. Then these rules apply:

- A routine repair replaces outdated and deleted values, but copies no evicted key back.
- A node that missed writes or restarted drops the values that the other nodes lack, since they may have evicted the
  tombstone. Each such key misses once.
- Peeking needs ``CLIENT NO-TOUCH``, from Redis 7.2. Without it, a repair puts back each key's idle time or frequency
  with ``OBJECT``, ``DUMP`` and ``RESTORE``. That rewrites the key, also for Redis's replicas and append-only file, and
  drops it from local caches. If one of these commands is forbidden too, repairs lower the hit rate.

The store's own keys can be evicted too. Any running program writes the history of server lists again (for a history
that is lost anyway, see `list_repair`). The marker is restored from a spare copy, and programs probe it every second.
The node is refilled if both copies are evicted between two probes, or the marker is evicted after ten seconds without a
probe.
"""

from collections.abc import Collection, Mapping

from ..data.record import NONE, Record
from ..data.requests import ProbeReply

CACHE_POLICIES = ("volatile-", "allkeys-lru", "allkeys-lfu")
"""How the policies begin that spare the marker, which has no TTL and is read constantly."""


class EvictionRules:
    """What one comparison makes of a record that is absent from a cache's ``evicting`` nodes."""

    def __init__(self, evicting: Collection[str], behind: Collection[str]) -> None:
        self._behind = frozenset(behind)
        self.settled = frozenset(evicting) - self._behind
        """The evicting nodes that have missed no write. What they lack, they have evicted."""
        self.differing: set[int] = set()
        """The partitions in which the comparison has found more than evictions."""

    def stays_absent(self, name: str, heads: Mapping[str, Record]) -> bool:
        """Return whether the node lacks the key, and is to get no copy of it."""
        return heads[name].stamp == NONE and (name in self.settled or self._is_unconfirmed(heads))

    def doubtful(self, heads: Mapping[str, Record]) -> list[str]:
        """Return the nodes that must drop their value, since its tombstone may have been evicted before they got it."""
        if self.settled.isdisjoint(heads) or not self._is_unconfirmed(heads):
            return []
        return [name for name, head in heads.items() if head.value is not None]

    def _is_unconfirmed(self, heads: Mapping[str, Record]) -> bool:
        return all(name in self._behind for name, head in heads.items() if head.stamp != NONE)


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
