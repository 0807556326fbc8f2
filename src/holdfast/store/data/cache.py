"""The local cache of values that were read from a store. No I/O.

Each Redis server notifies the client when a key is written there (client tracking in broadcasting mode). The client
then drops the cached value.

A write may reach only some of a key's replicas. So a key is cached only if the client listens to enough replicas to
hear of every acknowledged write.

A cached value is therefore stale only until the notification arrives. In case a connection dies unnoticed, each value
is also dropped after a maximum age, ``most_s`` seconds.
"""

import threading
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple, TypeGuard

from ...errors import Misuse, shown
from ...placement.hashing import is_whole
from .map import StoreMap
from .record import Record

CHANNEL = "__redis__:invalidate"

MOST_BYTES = 256 * 1024 * 1024
BYTES_EACH = 4096
"""A cache holds `MOST_BYTES` of keys and values at most, or `BYTES_EACH` for each value that it may have, if more."""


class CachedValue(NamedTuple):
    value: bytes
    until: float
    """When this copy becomes too old, on the monotonic clock."""
    expires_ms: int
    """When the value itself expires, in milliseconds since 1970; 0 for never."""


class ValueCache:
    """Up to ``most`` values, each for up to ``most_s``. All threads of a client share the cache."""

    def __init__(self, most: int, most_s: float, now: Callable[[], float]) -> None:
        if not is_whole(most) or most < 1:
            raise Misuse(
                f"local= must be a positive integer (the number of values to cache in this process), not {shown(most)}"
            )
        self._most = most
        self._most_s = most_s
        self._now = now
        self._values: dict[bytes, CachedValue] = {}
        self._most_bytes = max(MOST_BYTES, most * BYTES_EACH)
        self._bytes = 0
        self._reads: dict[bytes, object] = {}
        self._reporting: set[str] = set()  # the nodes that send invalidations now
        self._lock = threading.RLock()  # reentrant, since a signal handler may use the store

    def get(self, key: bytes, now_ms: int) -> bytes | None:
        cached = self._values.get(key)
        if cached is None or cached.until <= self._now() or 0 < cached.expires_ms <= now_ms:
            return None
        return cached.value

    def begin_read(self, map: StoreMap, key: bytes) -> object | None:
        """Return a ticket for `end_read`, which a write of the key makes invalid. Return None if it must not
        be cached.
        """
        (names, *others) = map.sets(map.partition(key))
        # Every write has to reach a node that reports it. That is not sure while the partition moves, or if the other
        # nodes are a write quorum.
        if others or sum(name in self._reporting for name in names) <= len(names) - map.write:
            return None
        ticket = object()
        with self._lock:
            self._reads[key] = ticket
        return ticket

    def end_read(self, key: bytes, ticket: object, record: Record | None) -> None:
        """Cache the value, unless the key was written since `begin_read`. ``record`` is None if the read failed."""
        with self._lock:
            if self._reads.get(key) is not ticket:
                return
            del self._reads[key]
            if record is None or record.value is None:
                # Do not cache the absence of a value. Another client may be about to store one.
                return
            self._remove(key)
            self._values[key] = CachedValue(record.value, self._now() + self._most_s, record.expires_ms)
            self._bytes += len(key) + len(record.value)
            while self._values and (len(self._values) > self._most or self._bytes > self._most_bytes):
                self._remove(next(iter(self._values)))

    def _remove(self, key: bytes) -> None:
        cached = self._values.pop(key, None)
        if cached is not None:
            # An interruption may have skipped a step of the count, so an empty cache starts it again.
            self._bytes = self._bytes - len(key) - len(cached.value) if self._values else 0

    def drop(self, keys: Iterable[bytes]) -> None:
        """Forget the values of keys that were written, and the reads of them that are in progress."""
        with self._lock:
            for key in keys:
                self._remove(key)
                self._reads.pop(key, None)

    def clear(self) -> None:
        with self._lock:
            self._values.clear()
            self._reads.clear()
            self._bytes = 0

    def subscribed(self, name: str) -> None:
        self._reporting.add(name)

    def unsubscribed(self, name: str) -> None:
        """Clear the cache, because a node has stopped sending invalidations."""
        self._reporting.discard(name)
        self.clear()

    def receive(self, reply: Any, prefix: bytes) -> None:
        """Drop the keys that an invalidation message names, if they begin with ``prefix``."""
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
