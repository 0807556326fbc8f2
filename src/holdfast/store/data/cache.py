"""A client-side cache for values read from the replicated key-value store. This module does no I/O.

Each Redis server notifies the client when a key is written there (client tracking in broadcasting mode). The client
then drops the cached value.

A write may reach only some of a key's replicas. So a key is cached only if the client listens to enough replicas to
hear of every acknowledged write. For example, if a write needs 2 of 3 replicas, the client must listen to at least 2.

A cached value is therefore stale only until the notification arrives. In case a connection dies unnoticed, each value
is also dropped after a maximum age, ``most_s`` seconds.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple, TypeGuard

from ...errors import Misuse, shown
from ...placement.hashing import is_whole
from .map import StoreMap
from .record import Record

CHANNEL = "__redis__:invalidate"
"""The pub/sub channel on which Redis tells clients that a key has changed."""


class CachedValue(NamedTuple):
    """A value from the store in this process's local cache, with the time until which it may be used
    without asking the servers again.
    """

    value: bytes
    until: float
    """When this cached copy becomes too old to use, in seconds on the monotonic clock."""
    expires_ms: int
    """When the value itself expires, in milliseconds since 1970; 0 for never."""


class ValueCache:
    """An in-process cache of values read from the replicated key-value store. All threads of a client share it."""

    # Each value is kept for up to `most_s` seconds.

    def __init__(self, most: int, most_s: float, now: Callable[[], float]) -> None:
        if not is_whole(most) or most < 1:
            raise Misuse(
                f"local= must be a positive integer (the number of values to cache in this process), not {shown(most)}"
            )
        self._most, self._most_s, self._now = most, most_s, now
        self._values: dict[bytes, CachedValue] = {}
        self._reads: dict[bytes, object] = {}
        self._reporting: set[str] = set()  # the servers that currently send cache invalidation messages
        self._lock = threading.RLock()  # a signal handler may use the store, so the lock must be reentrant

    def get(self, key: bytes, now_ms: int) -> bytes | None:
        """Return the cached value of a key, or None if there is none."""
        cached = self._values.get(key)
        if cached is None or cached.until <= self._now() or 0 < cached.expires_ms <= now_ms:
            return None
        return cached.value

    def begin_read(self, map: StoreMap, key: bytes) -> object | None:
        """Note that ``key`` is about to be read from the servers. Return a ticket, an opaque
        object to pass to `end_read`.

        The ticket becomes invalid if the key is written meanwhile. That keeps `end_read` from caching a stale value.
        Return None instead of a ticket if the value must not be cached at all.
        """
        # A key normally has just one set of replicas. While the store is being rebalanced, it may have a second set,
        # which ends up in `others`.
        (names, *others) = map.sets(map.partition(key))
        # Cache the key only if every write to it will reach a replica that notifies this client. That is not guaranteed
        # during rebalancing, or if the other replicas can form a write quorum by themselves.
        if others or sum(name in self._reporting for name in names) <= len(names) - map.write:
            return None
        ticket = object()
        with self._lock:
            self._reads[key] = ticket
        return ticket

    def end_read(self, key: bytes, ticket: object, record: Record | None) -> None:
        """Finish a read of ``key`` from the servers: cache the value in ``record``, unless the key was written
        while the read was in progress.

        ``ticket`` is the object that `begin_read` returned for this read. ``record`` is None if the read failed.
        """
        with self._lock:
            # `_reads` tracks the reads in progress, and a write to a key removes its entry. If this read's entry is
            # gone, its result may be stale, so do not cache it.
            if self._reads.get(key) is not ticket:
                return
            del self._reads[key]
            if record is None or record.value is None:
                # Do not cache the absence of a value. Another client may be about to store one.
                return
            self._values.pop(key, None)
            self._values[key] = CachedValue(record.value, self._now() + self._most_s, record.expires_ms)
            if len(self._values) > self._most:
                del self._values[next(iter(self._values))]

    def drop(self, keys: Iterable[bytes]) -> None:
        """Invalidate the locally cached values of ``keys``, because these keys have been written."""
        # Also forget any reads of these keys that are in progress, so that their possibly
        # outdated results are not cached.
        with self._lock:
            for key in keys:
                self._values.pop(key, None)
                self._reads.pop(key, None)

    def clear(self) -> None:
        """Remove all values from the cache."""
        with self._lock:
            self._values.clear()
            self._reads.clear()

    def subscribed(self, name: str) -> None:
        """Record that the Redis server ``name`` now notifies this client of changed keys, so that their
        cached values can be dropped.
        """
        self._reporting.add(name)

    def unsubscribed(self, name: str) -> None:
        """Clear this client-side cache, because the Redis server ``name`` has stopped sending invalidation messages.
        Cached values could otherwise go stale unnoticed.
        """
        self._reporting.discard(name)
        self.clear()

    def receive(self, reply: Any, prefix: bytes) -> None:
        """Handle an invalidation message from a Redis server: remove the keys that it reports
        as changed from this cache.

        ``reply`` is the message. Redis keys that do not start with ``prefix`` are ignored.
        """
        if not _is_list(reply) or reply[0] != b"message":
            return
        keys: list[bytes] | None = reply[2]
        if keys is None:  # Redis sends no list of keys when all its data was flushed
            self.clear()
        else:
            start = len(prefix) + 5
            self.drop([key[start:] for key in keys if key.startswith(prefix)])


def _is_list(reply: Any) -> TypeGuard[list[Any]]:
    return isinstance(reply, list)
