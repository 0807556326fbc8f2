"""The key-value store's operations, such as get and set, in a form that the synchronous and asyncio clients share.

The methods do no I/O. Each checks its arguments and returns an `Operation`, a generator that yields requests and is
sent the replies. The clients in the modules `blocking` and `aio` do the sending.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Literal, NamedTuple, TypeVar

from ..data import validation
from ..data.cache import ValueCache
from ..data.record import Record, WriteStamp
from ..data.requests import Operation
from ..data.validation import HasToken, K, Key
from ..protocol.fast_reads import MISSED, FastReads
from ..protocol.register import SAME_MS, RegisterProtocol, WriteItem, others_written
from ..transport.node_health import NodeHealth

T = TypeVar("T")

MOST_AT_ONCE = 1000
"""The maximum number of keys in one batch. Operations such as `get_many` and `set_many` split larger
inputs into several batches.
"""

MOST_BYTES_AT_ONCE = 4 * 1024 * 1024
"""The approximate size limit, in bytes, for one batch of writes. Redis handles one request at a time, so a larger batch
would delay other clients.
"""


KeepTtl = Literal["keep"]
"""The type of the special argument ``ttl_s="keep"``. It makes a write keep the key's current expiry time."""


class Version(NamedTuple):
    """The version of a stored value, to be passed to `cas` (compare-and-set). Treat its fields as opaque."""

    token: int
    counter: int
    writer: int


class Entry(NamedTuple):
    """A value, its version, and the Unix time in seconds at which it expires (None for never).

    That time is by the clock of this machine.
    """

    value: bytes
    version: Version
    expires_at: float | None


class StoreOperations:
    """The operations of a store, such as `get` and `set`, with checks of their arguments.

    Each operation takes a deadline, ``until``, on the monotonic clock.
    """

    def __init__(
        self,
        registers: RegisterProtocol,
        health: NodeHealth,
        *,
        # If true, spread the reads of a key over its replicas, favouring the fastest. If false, try a key's
        # replicas in a fixed order.
        spread: bool,
        # Converts an expiry time from the servers' clock, in milliseconds, to this machine's clock, in seconds.
        own_s: Callable[[int], float] = lambda node_ms: node_ms / 1000,
    ) -> None:
        self._registers, self._spread, self._own_s = registers, spread, own_s
        self._now_ms = registers.wall_ms
        self._fast_reads = FastReads(registers, health, spread=spread) if registers.map.read == 1 else None

    def get(self, until: float, key: Key, token: int | HasToken | None) -> Operation[bytes | None]:
        """Return the value of a key, or None if it has no value."""
        if token is None and self._fast_reads is not None and self._fast_reads.available:
            value = yield from self._fast_reads.get(until, validation.key_of(key), self._now_ms())
            if value is not MISSED:
                return value  # type: ignore[no-any-return]
        return (yield from self._record(until, key, token)).value_at(self._now_ms())

    def entry(self, until: float, key: Key, token: int | HasToken | None) -> Operation[Entry | None]:
        """Read ``key`` from the store, and return an `Entry` with its value and version, or None if it has no value.

        ``until`` is the deadline for the read. ``token`` is an optional fencing token.
        """
        # If a fencing token is given, the read also makes the store refuse later writes to this key with a lower token.
        return self._entry((yield from self._record(until, key, token)))

    def _record(self, until: float, key: Key, token: int | HasToken | None) -> Operation[Record]:
        data = validation.key_of(key)
        if token is None:
            return self._registers.get(data, until, spread=self._spread)
        return self._registers.get_fenced(data, validation.token_of(token), until)

    def get_many(self, until: float, keys: Iterable[K]) -> Operation[dict[K, bytes]]:
        """Return the values of ``keys`` as a dict. Keys without a value are left out. ``until``
        is the operation's deadline.
        """
        found: dict[K, bytes] = {}
        for batch in _key_batches(validation.keys_of(keys)):
            missed = batch
            if self._fast_reads is not None and self._fast_reads.available:
                missed = yield from self._fast_reads.get_many(until, batch, self._now_ms(), found)
            if missed:
                records = yield from self._registers.get_many(list(missed.values()), until, spread=self._spread)
                now_ms = self._now_ms()
                for key, record in zip(missed, records, strict=True):
                    value = record.value_at(now_ms)
                    if value is not None:
                        found[key] = value
        return found

    def check_quorums(self, until: float) -> Operation[None]:
        """Raise `Unavailable` if so many of the store's nodes do not answer that some keys cannot be read."""
        return self._registers.check_quorums(until)

    def set(self, until: float, key: Key, value: bytes, ttl_s: float | None) -> Operation[WriteStamp]:
        """Return a generator that yields the requests needed to store ``value`` under ``key``. Its final result
        is the value's new version.

        The value expires after ``ttl_s`` seconds, or never if that is None. ``until`` is the deadline for the write.
        """
        return self._registers.set(self._item(key, value, ttl_s), until)

    def delete(self, until: float, key: Key) -> Operation[WriteStamp]:
        """Delete ``key`` from the store. A missing key is not an error. ``until`` is the deadline for the operation."""
        return self._registers.set(WriteItem(validation.key_of(key), None), until)

    def set_many(self, until: float, values: Mapping[K, bytes], ttl_s: float | None) -> Operation[None]:
        """Write the values of several keys. ``until`` is the operation's deadline.

        If the operation fails, some of the values may have been written.
        """
        items = {
            item.key: item
            for item in (self._item(key, value, ttl_s) for key, value in validation.values_of(values).items())
        }
        return self._write_all(until, list(items.values()))

    def delete_many(self, until: float, keys: Iterable[K]) -> Operation[None]:
        """Delete several keys. If that fails, some of them may have been deleted."""
        return self._write_all(until, [WriteItem(key, None) for key in set(validation.keys_of(keys).values())])

    def _write_all(self, until: float, items: Sequence[WriteItem]) -> Operation[None]:
        for number, batch in enumerate(_write_batches(items)):
            with others_written(number > 0):
                yield from self._registers.set_many(batch, until)

    def update(
        self, until: float, key: Key, change: Callable[[bytes | None], bytes | None], ttl_s: float | KeepTtl | None
    ) -> Operation[bytes | None]:
        """Call ``change`` with the current value of ``key``, store the result, and return it.

        ``until`` is the operation's deadline. ``ttl_s`` is the new value's lifetime, or "keep" to
        leave the expiry unchanged.
        """
        # If `change` returns None, nothing is written.
        data, change = validation.key_of(key), validation.function_of("change", change)
        if ttl_s != "keep":
            validation.expires_ms(ttl_s, 0)  # raises for a bad value before anything is sent

        def next_item(found: Record | None) -> WriteItem | None:
            value = change(None if found is None else found.value)
            if value is None:
                return None
            if ttl_s == "keep":
                return WriteItem(data, validation.value_of(value), 0 if found is None else found.expires_ms)
            return self._item(key, value, ttl_s)

        record = yield from self._registers.update(data, next_item, until)
        return record and record.value

    def incr(self, until: float, key: Key, by: int, ttl_s: float | None) -> Operation[int]:
        """Add ``by`` to the integer stored under ``key``, and return the new value. ``until`` is the
        deadline for the operation.

        A missing key is created with the value ``by``, and expires after ``ttl_s`` seconds if that is given.
        """
        data, by = validation.key_of(key), validation.whole_number("by", by)
        validation.expires_ms(ttl_s, 0)  # raises for a bad value before anything is sent

        def next_item(found: Record | None) -> WriteItem:
            if found is None:
                return self._item(data, validation.number_as_value(by), ttl_s)
            total = validation.number_in(data, found.value) + by
            return WriteItem(data, validation.number_as_value(total), found.expires_ms)

        record = yield from self._registers.update(data, next_item, until, always=True)
        return validation.number_in(data, record and record.value)

    def put(
        self, until: float, key: Key, value: bytes, token: int | HasToken, ttl_s: float | None
    ) -> Operation[WriteStamp]:
        """Write ``value`` to ``key``, protected by the fencing token ``token``. ``until`` is the
        deadline for the operation.

        Raise `StaleToken` if the key was already read or written with a higher token.
        """
        return self._registers.put(self._item(key, value, ttl_s), validation.token_of(token), until)

    def cas(
        self, until: float, key: Key, value: bytes, version: Version | None, ttl_s: float | KeepTtl | None
    ) -> Operation[Entry | None]:
        """Compare and set: write ``value`` only if ``key`` is still at ``version``. Return the new `Entry`, or None if
        nothing was written. ``until`` is the deadline.
        """
        # A `version` of None means that the key must have no value.
        expected = None if version is None else validation.stamp_of(version)
        item = self._item(key, value, None if ttl_s == "keep" else ttl_s)
        if ttl_s == "keep":
            item = item._replace(expires_ms=SAME_MS)
        written, record = yield from self._registers.cas(item, expected, until)
        return self._entry(record) if written else None

    def _item(self, key: Key, value: bytes, ttl_s: float | None) -> WriteItem:
        data, value = validation.key_of(key), validation.value_of(value)
        return WriteItem(data, value, 0 if ttl_s is None else validation.expires_ms(ttl_s, self._now_ms()))

    def _entry(self, record: Record) -> Entry | None:
        value = record.value_at(self._now_ms())
        if value is None:
            return None
        version = Version(0, *record.stamp.version)
        return Entry(value, version, self._own_s(record.expires_ms) if record.expires_ms else None)


class CachedOperations(StoreOperations):
    """The operations of a key-value store, such as `get` and `set`, with reads served from an
    in-process cache if possible.
    """

    def __init__(
        self,
        registers: RegisterProtocol,
        health: NodeHealth,
        cache: ValueCache,
        *,
        spread: bool,
        own_s: Callable[[int], float] = lambda node_ms: node_ms / 1000,
    ) -> None:
        super().__init__(registers, health, spread=spread, own_s=own_s)
        self._cache = cache

    def get(self, until: float, key: Key, token: int | HasToken | None) -> Operation[bytes | None]:
        """Return the value of ``key``, from this process's local cache if possible, and
        otherwise from the store's nodes.

        ``until`` is the operation's deadline. If a fencing ``token`` is given, the nodes record it, and refuse later
        writes to the key with an older token.
        """
        # A read with a fencing token bypasses the cache, and always goes to the store's nodes.
        if token is not None:
            return (yield from super().get(until, key, token))
        data = validation.key_of(key)
        found = self._cache.get(data, self._now_ms())
        if found is not None:
            return found
        ticket, record = self._cache.begin_read(self._registers.map, data), None
        try:
            record = yield from self._registers.get(data, until, spread=self._spread)
            return record.value_at(self._now_ms())
        finally:
            if ticket is not None:
                self._cache.end_read(data, ticket, record)

    def get_many(self, until: float, keys: Iterable[K]) -> Operation[dict[K, bytes]]:
        """Return a dict of the values of ``keys``, from this process's local cache where possible, and otherwise from
        the servers. Keys without a value are left out. ``until`` is the deadline.
        """
        wanted, now_ms, map = validation.keys_of(keys), self._now_ms(), self._registers.map
        found = {key: self._cache.get(data, now_ms) for key, data in wanted.items()}
        tickets = {data: self._cache.begin_read(map, data) for key, data in wanted.items() if found[key] is None}
        records: dict[bytes, Record] = {}
        try:
            for start in range(0, len(tickets), MOST_AT_ONCE):
                batch = list(tickets)[start : start + MOST_AT_ONCE]
                newest = yield from self._registers.get_many(batch, until, spread=self._spread)
                records.update(zip(batch, newest, strict=True))
        finally:
            for data, ticket in tickets.items():
                if ticket is not None:
                    self._cache.end_read(data, ticket, records.get(data))
        now_ms = self._now_ms()
        for key, data in wanted.items():
            if found[key] is None:
                found[key] = records[data].value_at(now_ms)
        return {key: value for key, value in found.items() if value is not None}

    def set(self, until: float, key: Key, value: bytes, ttl_s: float | None) -> Operation[WriteStamp]:
        """Write ``value`` under ``key`` in the store, and then remove the key from this process's local cache.

        ``until`` is the deadline for the write. ``ttl_s`` is how long the value lives.
        """
        return self._then_drop((key,), super().set(until, key, value, ttl_s))

    def delete(self, until: float, key: Key) -> Operation[WriteStamp]:
        """Delete ``key``. It is not an error if the key does not exist. ``until`` is the operation's deadline."""
        return self._then_drop((key,), super().delete(until, key))

    def set_many(self, until: float, values: Mapping[K, bytes], ttl_s: float | None) -> Operation[None]:
        """Write the values of several keys. If that fails, some of the values may have been written.

        ``until`` is the deadline for the writes. ``ttl_s`` is how long the values live.
        """
        return self._then_drop(values, super().set_many(until, values, ttl_s))

    def delete_many(self, until: float, keys: Iterable[K]) -> Operation[None]:
        """Delete several keys. If that fails, some of them may have been deleted."""
        keys = list(validation.keys_of(keys))
        return self._then_drop(keys, super().delete_many(until, keys))

    def update(
        self, until: float, key: Key, change: Callable[[bytes | None], bytes | None], ttl_s: float | KeepTtl | None
    ) -> Operation[bytes | None]:
        """Replace the value of a key by what the function ``change`` returns for it, and return the new value."""
        return self._then_drop((key,), super().update(until, key, change, ttl_s))

    def incr(self, until: float, key: Key, by: int, ttl_s: float | None) -> Operation[int]:
        """Add ``by`` to the integer stored under ``key``, drop the key from the local
        cache, and return the new value.
        """
        return self._then_drop((key,), super().incr(until, key, by, ttl_s))

    def put(
        self, until: float, key: Key, value: bytes, token: int | HasToken, ttl_s: float | None
    ) -> Operation[WriteStamp]:
        """Write ``value`` to ``key``, guarded by the fencing token ``token``, and drop the key from the local cache.
        Raise `StaleToken` if the key has already been used with a higher token.
        """
        return self._then_drop((key,), super().put(until, key, value, token, ttl_s))

    def cas(
        self, until: float, key: Key, value: bytes, version: Version | None, ttl_s: float | KeepTtl | None
    ) -> Operation[Entry | None]:
        """Compare and set: write ``value`` only if ``key`` still has this ``version``. Return the new entry, or
        None if nothing was written.

        ``until`` is the deadline for the write. ``ttl_s`` is how long the value lives, or "keep" to leave
        its expiry time unchanged.

        If ``version`` is None, write only if the key does not exist.
        """
        return self._then_drop((key,), super().cas(until, key, value, version, ttl_s))

    def _then_drop(self, keys: Iterable[K], operation: Operation[T]) -> Operation[T]:
        """Run ``operation``, which writes ``keys``, and then remove those keys from this process's
        local cache, even if it failed.
        """
        try:
            return (yield from operation)
        finally:
            self._cache.drop([validation.key_of(key) for key in keys])


def _key_batches(keys: dict[K, bytes]) -> Iterator[dict[K, bytes]]:
    if len(keys) <= MOST_AT_ONCE:
        if keys:
            yield keys
        return
    rest = iter(keys.items())
    while batch := dict(islice(rest, MOST_AT_ONCE)):
        yield batch


def _write_batches(items: Sequence[WriteItem]) -> Iterator[list[WriteItem]]:
    batch: list[WriteItem] = []
    size = 0
    for item in items:
        batch.append(item)
        size += len(item.key) + len(item.value or b"")
        if size >= MOST_BYTES_AT_ONCE or len(batch) >= MOST_AT_ONCE:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch
