"""Building the names of holdfast's Redis keys and channels, and encoding them as arguments for Lua scripts.

The queue of a lock is stored in five keys. They are named ``holdfast:{NAMESPACE:KIND:NAME}:`` followed by one letter:

    h   the details of all holders and waiters
    a   the holders
    w   the waiters, in order of arrival
    e   the waiters, by the end of their lease
    t   the last fencing token

A released lock request may leave one more key behind, which blocks delayed copies of that request. The module
`scripts` explains all these keys.

The text in braces is a hash tag, so all keys of a lock are on the same cluster node.
"""

from __future__ import annotations

from functools import lru_cache
from typing import NamedTuple

from .protocol import CHANNELS, bulk
from .slots import slot_of_channel, tag_in

_TWO = bulk("2")


class RedisTurnstileKeys(NamedTuple):
    """The Redis keys in which the queue of a lock is stored."""

    packed: bytes
    """The names of the five Redis keys that store a lock's holders, waiters and last fencing token. They are encoded in
    the Redis protocol and joined into one byte string.
    """

    tombstone: bytes
    """The prefix of the Redis keys that mark lock requests as released. Append a request's id to get the full key."""

    last_token: bytes
    """The encoded name of the Redis key that stores the last fencing token issued. All locks of a namespace share this
    key. A cluster has one per hash slot.
    """


class RedisLockKeys:
    """The Redis key names of one exclusive lock, encoded once for reuse.

    The object also caches how this client last acquired the lock, such as the encoded arguments
    and whether it had to wait.
    """

    __slots__ = ("alone", "alone_until", "arguments", "both", "last", "lock", "queues")

    def __init__(self, lock: bytes, last_token: bytes) -> None:
        # The Redis key of the lock itself.
        self.lock = lock
        # The encoded key list for a Lua script call: the lock's key, and the key that stores the last fencing token.
        self.both = _TWO + lock + last_token
        # The id of the last request that got the lock while nobody else was waiting.
        self.alone = ""
        # Whether this client had to wait the last time it asked for the lock.
        self.queues = False
        # The time at which this client's lease expires, if it got the lock while nobody was waiting. Until then, it may
        # release the lock with a plain Redis command instead of a Lua script.
        self.alone_until = 0.0
        # The parameters of the last lock request.
        self.last: tuple[object, ...] = ()
        # The parameters in `self.last`, encoded for Redis. The next request reuses them if its parameters are the same.
        self.arguments = b""


class RedisKeys:
    """Builds the names of the Redis keys of one namespace."""

    # `clustered` is true if the client connects to a Redis cluster directly, and so routes each
    # request to the right node itself.

    def __init__(self, namespace: str, clustered: bool) -> None:
        self.clustered = clustered
        self.by_slot = clustered
        """Whether all keys of one Lua script call must be in the same hash slot, as in a Redis cluster."""
        self.is_settled = clustered
        """Whether the client knows for sure if the server restricts each Lua script call to one hash slot.

        Some Redis clusters look like a single server. The client finds out when it first sends a script whose
        keys are in different slots.
        """
        self.prefix = f"{CHANNELS}{{{quote(namespace).replace(':', '%3A')}:"
        """What the names of all keys of this namespace start with."""
        self._last_token = f"{self.prefix}}}:t".encode()
        self.of_turnstile = lru_cache(maxsize=1 << 14)(self._of_turnstile)
        self.of_lock = lru_cache(maxsize=1 << 14)(self._of_lock)

    def separate_slots(self) -> None:
        """Switch to key names that keep all Redis keys of a Lua script call in the same hash slot,
        as Redis Cluster requires.
        """
        self.by_slot = self.is_settled = True
        # The cached key names were built for a server without hash slots and are no longer valid,
        # so start with empty caches.
        self.of_turnstile = lru_cache(maxsize=1 << 14)(self._of_turnstile)
        self.of_lock = lru_cache(maxsize=1 << 14)(self._of_lock)

    def slot(self, address: str) -> int:
        """Return the hash slot of the Redis keys for a lock's queue."""
        return slot_of_channel(self._name(address).encode())

    def last_token_in(self, slot: int) -> bytes:
        """Return the name of the Redis key that stores the highest fencing token issued for the locks in the Redis
        Cluster hash slot ``slot``.
        """
        start, tag = self.prefix.encode().split(b"{")
        return b"%b{%b}:t" % (start, tag_in(slot, tag))

    def enter_spans_slots(self, address: str) -> bool:
        """Return whether the lock named ``address`` is in a different Redis hash slot than the fencing token
        counter that all locks share.
        """
        return self.slot(address) != slot_of_channel(self._last_token)

    def _of_turnstile(self, address: str) -> RedisTurnstileKeys:
        name = self._name(address).encode()
        return RedisTurnstileKeys(_pack_five(name), name + b":x:", self._pack_last_token(name))

    def _of_lock(self, address: str) -> RedisLockKeys:
        return RedisLockKeys(self.pack_lock(address), self._pack_last_token(self._name(address).encode()))

    def _pack_last_token(self, name: bytes) -> bytes:
        return bulk(self.last_token_in(slot_of_channel(name)) if self.by_slot else self._last_token)

    def pack(self, address: str) -> bytes:
        """Return the five Redis keys that store the queue of the lock named ``address``,
        encoded as Lua script arguments.
        """
        # Do not cache the result. Listing or renewing many locks at once would flood the cache, and evict
        # the frequently used entries.
        return _pack_five(self._name(address).encode())

    def pack_lock(self, address: str) -> bytes:
        """Return the name of an exclusive lock's main Redis key, encoded as a Redis bulk
        string. The result is not cached.
        """
        return bulk(self.first(address))

    def pack_cell(self, cell: str) -> bytes:
        """Return the two Redis keys that store the record named ``cell``, encoded as Lua script arguments.

        A record consists of a value and a dictionary, and each of the two has its own Redis key.
        """
        name = self._name(cell)
        return _TWO + bulk(f"{name}:cell") + bulk(f"{name}:entries")

    def first(self, address: str) -> bytes:
        """Return the name of a lock's main Redis key, which ends in ``:h`` and stores the holders and waiters.

        ``address`` is the lock's kind and name, as in "lock:invoice". Lua scripts get this key as
        the first of the lock's keys.
        """
        return f"{self._name(address)}:h".encode()

    def _name(self, address: str) -> str:
        return f"{self.prefix}{quote(address)}}}"


def _pack_five(name: bytes) -> bytes:
    """Encode the names of the five Redis keys that store a lock's queue, in the Redis wire format.
    All five begin with ``name``.
    """
    key = b"$%d\r\n%b:" % (len(name) + 2, name)
    return b"%bh\r\n%ba\r\n%bw\r\n%be\r\n%bt\r\n" % (key, key, key, key, key)


def quote(text: str) -> str:
    """Escape the braces in a text, because Redis uses braces to choose a key's hash slot."""
    return text.replace("%", "%25").replace("{", "%7B").replace("}", "%7D")


def unquote(text: str) -> str:
    """Decode a name taken from a Redis key, by undoing the percent-encoding of ``{``, ``}`` and ``%``."""
    return text.replace("%7D", "}").replace("%7B", "{").replace("%25", "%")
