"""Lists, counts, exports, restores and deletes all keys of a store, in small batches."""

from collections import Counter
from collections.abc import AsyncIterable, Iterable, Sequence
from contextlib import suppress
from typing import Any, NamedTuple, TypeGuard

from ...errors import Misuse, OutcomeUnknown, Unavailable, shown
from ..data import validation
from ..data.batches import ReplyTooLarge
from ..maintenance.purging import make_room
from ..maintenance.repair import FIRST_VALUES, next_count
from ..maintenance.sending import MapOutdated
from ..protocol.copies import KEPT, SAME, WRITTEN, CopyRules
from . import clearing
from .scan import KeyScan
from .state import StoreClientState

STEP_S = 10.0
"""The timeout for one batch."""

TRIES = 10
"""How often a batch is tried if too few nodes answer."""

PAUSE_S = 0.5
"""By how much the pause grows with each try."""

BATCH = 500
"""How many values are written at a time."""

BATCH_BYTES = 1 << 20
"""About how many bytes these may have."""

LATEST_MS = 2**52
"""The latest expiry time that is stored, since Redis scripts calculate with doubles. Later ones are reduced to it."""

MILLISECONDS = (1e12, 4.2e12)
"""The range of expiry times that are refused as milliseconds. As seconds, they would lie 30,000 years ahead."""


class StoredItem(NamedTuple):
    """A key with its value, and the Unix time in seconds at which it expires (None for never)."""

    key: bytes
    value: bytes
    expires_at: float | None = None


type Items = Iterable[StoredItem]
type AsyncItems = Iterable[StoredItem] | AsyncIterable[StoredItem]


class Restored(NamedTuple):
    """The result of restoring exported values into a store: how many were written, and how many
    were skipped for each reason.
    """

    written: int = 0
    # The keys that already had the same value.
    same: int = 0
    # The keys whose current, different value was kept.
    kept: int = 0
    # The keys that had already expired.
    expired: int = 0


def added(first: Restored, second: Restored) -> Restored:
    return Restored(*map(sum, zip(first, second, strict=True)))


async def list_keys(store: StoreClientState, prefix: bytes) -> list[bytes]:
    """Return the keys that begin with ``prefix``, sorted."""
    found: set[bytes] = set()
    scan = KeyScan(store, prefix)
    while not scan.done:
        found.update(key for _, key in (await store.execute(scan.next_page())).keys)
    return sorted(found)


async def count_keys(store: StoreClientState, prefix: bytes) -> int:
    counts: Counter[int] = Counter()
    scan = KeyScan(store, prefix)
    while not scan.done:
        page = await store.execute(scan.next_page())
        for partition in page.again:
            del counts[partition]
        counts.update(partition for partition, _ in page.keys)
    return counts.total()


async def delete_all(store: StoreClientState) -> None:
    """Delete all keys, also from the client's cache, and make room on a full node."""
    await clearing.delete_all(store)
    if store.cache is not None:
        store.cache.clear()
    with suppress(Unavailable, MapOutdated):  # the keys are deleted, and a later repair purges them
        await make_room(store)


class Export:
    """An export in progress."""

    def __init__(self, store: StoreClientState, prefix: bytes) -> None:
        self._store = store
        self._scan = KeyScan(store, prefix)
        self._keys: list[bytes] = []
        self._count = FIRST_VALUES

    @property
    def done(self) -> bool:
        return self._scan.done and not self._keys

    async def next_items(self) -> list[StoredItem]:
        """Read the next batch, which may be empty."""
        store = self._store
        if not self._keys:
            self._keys = [key for _, key in (await store.execute(self._scan.next_page())).keys]
        keys = self._keys[: self._count]
        if not keys:
            return []
        try:
            records = await store.execute(store.registers.get_many(keys, store.now() + STEP_S))
        except ReplyTooLarge as refusal:
            self._count = refusal.fitting(len(keys))
            return []
        del self._keys[: len(keys)]
        self._count = next_count(len(keys), sum(len(record.value or b"") for record in records))
        now_ms = store.now_ms()
        own_s = store.time.own_s
        return [
            StoredItem(key, value, restorable(own_s(record.expires_ms)) if record.expires_ms else None)
            for key, record in zip(keys, records, strict=True)
            if (value := record.value_at(now_ms)) is not None
        ]


def restorable(expires_at: float) -> float:
    """Return an expiry time that `restore` accepts, also for a value whose lifetime is practically endless."""
    return expires_at if expires_at < MILLISECONDS[0] else LATEST_MS / 1000


async def restore(store: StoreClientState, items: Items, rules: CopyRules) -> Restored:
    """Write exported items in batches. ``rules`` says which existing values may be overwritten."""
    if not isinstance(items, Iterable):  # pyright: ignore[reportUnnecessaryIsInstance]
        raise Misuse(f"restore() takes the items that export() returned, as an iterable, not {shown(items)}")
    writer = _BatchWriter(store, rules)
    for item in items:
        await writer.add(item)
    return await writer.flush()


async def async_restore(store: StoreClientState, items: AsyncItems, rules: CopyRules) -> Restored:
    """Do the same as `restore`, also for an asynchronous iterator."""
    if not isinstance(items, AsyncIterable):
        return await restore(store, items, rules)
    writer = _BatchWriter(store, rules)
    async for item in items:
        await writer.add(item)
    return await writer.flush()


class _BatchWriter:
    def __init__(self, store: StoreClientState, rules: CopyRules) -> None:
        self._store = store
        self._rules = rules
        self._batch: dict[bytes, StoredItem] = {}
        self._size = 0
        self._total = Restored()

    async def add(self, given: object) -> None:
        """Add an item to the batch, and write the batch once it is full. Raise `Misuse` for a bad item."""
        item = _checked(given)
        self._batch[item.key] = item
        self._size += len(item.key) + len(item.value)
        if len(self._batch) >= BATCH or self._size >= BATCH_BYTES:
            await self.flush()

    async def flush(self) -> Restored:
        """Write the batch, and return the counts since the restore began."""
        items = self._batch.values()
        self._batch = {}
        self._size = 0
        now_ms = self._store.now_ms()
        node_ms = self._store.time.node_ms
        live = [
            (key, value, 0 if expires_at is None else min(node_ms(expires_at), LATEST_MS))
            for key, value, expires_at in items
            if expires_at is None or node_ms(expires_at) > now_ms
        ]
        count = Counter(await _copy_in(self._store, live, self._rules))
        of_batch = Restored(written=count[WRITTEN], same=count[SAME], kept=count[KEPT], expired=len(items) - len(live))
        self._total = added(self._total, of_batch)
        return self._total


async def _copy_in(
    store: StoreClientState, copies: Sequence[tuple[bytes, bytes | None, int]], rules: CopyRules
) -> list[str]:
    if not copies:
        return []
    tries = 0
    while True:
        try:
            outcomes = await store.execute(store.registers.copy_in(copies, rules, store.now() + STEP_S))
            break
        except ReplyTooLarge as refusal:  # of the values that these keys have now
            return [outcome for part in refusal.divide(copies) for outcome in await _copy_in(store, part, rules)]
        except Unavailable, OutcomeUnknown:
            tries += 1
            if tries == TRIES:
                raise
        await store.sleep(PAUSE_S * tries)
    if store.cache is not None:
        store.cache.drop([key for key, _, _ in copies])
    return outcomes


async def delete_copies(store: StoreClientState, keys: Sequence[bytes], rules: CopyRules) -> int:
    """Delete imported keys, and return their number. Those that an application or another source has written stay."""
    outcomes = await _copy_in(store, [(key, None, 0) for key in keys], rules)
    return outcomes.count(WRITTEN)


def _checked(given: object) -> StoredItem:
    if not _is_tuple(given) or not 2 <= len(given) <= 3:
        raise Misuse(
            f"restore() takes the items of export(), which are (key, value, expires_at) tuples, not {shown(given)}"
        )
    expires_at: Any = given[2] if len(given) == 3 else None
    is_time = isinstance(expires_at, int | float) and not isinstance(expires_at, bool) and abs(expires_at) < 2**63
    if expires_at is not None and not is_time:
        raise Misuse(f"expires_at must be a Unix time in seconds, or None for no expiry, not {shown(expires_at)}")
    if expires_at is not None and MILLISECONDS[0] <= expires_at < MILLISECONDS[1]:
        raise Misuse(
            f"expires_at of the key {shown(given[0])} is {shown(expires_at)}, which looks like milliseconds: it must "
            "be a Unix time in seconds, so divide it by 1000"
        )
    return StoredItem(validation.key_of(given[0]), validation.value_of(given[1]), expires_at)


def _is_tuple(given: object) -> TypeGuard[tuple[Any, ...]]:
    return isinstance(given, tuple)
