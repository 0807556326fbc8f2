"""Counts the ephemeral znodes of a session, so that ZooKeeper can still end it.

From 3.6, the end of a session is one transaction that lists the paths of all its ephemeral znodes. No server can read
a transaction that is too large: an ensemble loses its quorum, and a server that has logged it does not start again
(ZOOKEEPER-4306). The server checks nothing beforehand, so the client has to.
"""

import threading
from collections import OrderedDict

MAX_BYTES = 2_080_000
"""How much a session may keep. A stock server reads 2,097,102 bytes of paths: nearly twice its jute.maxbuffer."""

type ClaimKey = tuple[str, str]
"""A turnstile's address and a claim's id. The path of a claim is unknown until the server has numbered it."""


def size_of(path: str) -> int:
    """Return the bytes that a path takes in the transaction, where its length precedes it."""
    return 4 + len(path.encode())


class Ephemerals:
    """The znodes that a session may have. Each counts from before its request is sent until it is known to be gone.

    Claims are known by their `ClaimKey`. Tombstones and notes are known by their path, and are *spare*: no lease
    depends on them, so they can be deleted to make room.
    """

    def __init__(self, lock: threading.RLock, extra_buffer_bytes: int) -> None:
        self.max_bytes = MAX_BYTES + 2 * extra_buffer_bytes
        self._lock = lock
        self._bytes = 0
        self._claims: dict[ClaimKey, int] = {}
        self._spare: OrderedDict[str, int] = OrderedDict()  # the oldest comes first

    def has_claim(self, key: ClaimKey) -> bool:
        return key in self._claims

    def count(self, key: ClaimKey | str, size: int) -> None:
        """Count a znode, even if there is no room for it. Counting it again changes nothing."""
        with self._lock:
            if isinstance(key, str):
                self._bytes += size - self._spare.get(key, 0)
                self._spare[key] = size
            else:
                self._bytes += size - self._claims.get(key, 0)
                self._claims[key] = size

    def reserve(self, key: ClaimKey | str, size: int) -> bool:
        """Count a znode that is about to be created, or return False if there is no room for it."""
        with self._lock:
            if key in self._claims or key in self._spare:
                return True
            if self._bytes + size > self.max_bytes:
                return False
            self.count(key, size)
            return True

    def forget(self, key: ClaimKey | str) -> None:
        with self._lock:
            size = self._spare.pop(key, 0) if isinstance(key, str) else self._claims.pop(key, 0)
            self._bytes -= size

    def pick_spare(self, size: int) -> list[str]:
        """Return the oldest spare znodes that together have ``size``, or all. The next call picks other ones."""
        paths: list[str] = []
        with self._lock:
            while size > 0 and len(paths) < len(self._spare):
                path = next(iter(self._spare))
                self._spare.move_to_end(path)
                paths.append(path)
                size -= self._spare[path]
        return paths

    def clear(self) -> None:
        with self._lock:
            self._claims.clear()
            self._spare.clear()
            self._bytes = 0
