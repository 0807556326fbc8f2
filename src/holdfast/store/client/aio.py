"""The asyncio API of a store."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Mapping
from typing import Any, Self

from ...aio.client import Client
from ...secret_url import hide_variables
from ..data.map import Server, StoreMap, servers_of
from ..data.validation import HasToken, K, Key, check_fill_options, function_of, prefix_of, whole_number
from ..maintenance import map_cell
from ..protocol.copies import CopyRules
from . import bulk
from .async_lifetime import AsyncStoreBase
from .bulk import Restored, StoredItem
from .fill_lock import async_fill_lock
from .operations import Entry, KeepTtl, Version
from .scan import KeyScan
from .state import DEFAULTS, StoreOptions
from .wrong_calls import explained


@explained
class ShardedStore(AsyncStoreBase):
    """A key-value store on many independent servers, which keeps each value on several servers.

    Any number of tasks may use a store at a time. Each event loop gets its own connections. Keys are text or bytes,
    values are bytes. The store connects at its first use, so it may be made before a fork. Close it with `aclose`, or
    use it by ``async with``.

    ``nodes`` says which servers keep the values: a list of URLs of Redis or Valkey servers, or of files as
    ``sqlite:///…``; a dict of such URLs, or of `Server` objects, by name; or a client made by `aio.connect`. In
    the last case the list of nodes is read from the client's engine, where ``holdfast store create`` has put it, and
    follows its changes. The other lists never change.

    - ``replicas``: on how many nodes each key is kept (3 by default).
    - ``write``, ``read``: how many of these nodes a write waits for, and how many a read asks (2 each). No read returns
      an old value if ``read + write > replicas``.
    - ``within_s``: how many seconds an operation may take in all (2 by default).
    - ``try_s``: how many of these seconds it waits for one node at most.
    - ``spread``: read from the quickest nodes of a key instead of its first ones, for keys that are read very often.
    - ``max_ejected``: the largest share of nodes that are avoided at a time because they do not answer (0.5).
    - ``keep``: let this process take part in the repair of nodes that missed writes (True).
    - ``local``: how many values that were read are cached in this process (0). A cached value is dropped when Redis
      reports a write to it, which is a moment after that write, and after ``local_s`` seconds at the latest (10).
    - ``fail_fast``: once an operation has waited in vain for nodes, let others that need them raise `Unavailable` at
      once, until the nodes answer again (False).

    Raises `Misuse` for a bad argument. All operations raise `Unavailable` if too few nodes answered and nothing was
    written, and `OutcomeUnknown` if something may have been written.
    """

    @hide_variables
    def __init__(
        self,
        nodes: Iterable[str] | Mapping[str, str | Server] | Client,
        *,
        name: str = "store",
        replicas: int = 3,
        write: int = 2,
        read: int = 2,
        within_s: float = DEFAULTS.within_s,
        try_s: float = DEFAULTS.try_s,
        spread: bool = False,
        max_ejected: float = DEFAULTS.max_ejected,
        keep: bool = True,
        local: int = DEFAULTS.local,
        local_s: float = DEFAULTS.local_s,
        fail_fast: bool = DEFAULTS.fail_fast,
    ) -> None:
        options = StoreOptions(
            within_s=within_s,
            try_s=try_s,
            spread=spread,
            max_ejected=max_ejected,
            keep=keep,
            local=local,
            local_s=local_s,
            fail_fast=fail_fast,
        )
        if isinstance(nodes, Client):
            map_cell.turnstile_of(nodes.capabilities, name)  # raises `Misuse` for a bad name or engine
            super().__init__(name, None, nodes, options)
        else:
            map = StoreMap.static(nodes, name=name, replicas=replicas, write=write, read=read)
            super().__init__(name, map, None, options)

    @classmethod
    @hide_variables
    def cache(
        cls, nodes: Iterable[str] | Mapping[str, str | Server], *, name: str = "cache", **options: Any
    ) -> ShardedStore:
        """Return a store for values that can be computed again.

        Each value is kept on two servers, and each operation waits for one of them, which takes a single round trip. A
        read may return an old value for a moment, and a value can be lost when a server dies. ``options`` are those of
        `ShardedStore`.
        """
        servers = servers_of(nodes)
        return cls(servers, name=name, replicas=min(2, max(1, len(servers))), write=1, read=1, **options)

    async def map(self) -> StoreMap:
        """The list of the store's servers, which also says which of them keep a key."""
        running = self._running.get(asyncio.get_running_loop()) or await self._open()
        return running.map

    async def get(self, key: Key, *, token: int | HasToken | None = None) -> bytes | None:
        """Return the value of ``key``, or None if there is none.

        If you pass a lease or its fencing token as ``token``, later writes with an older token are refused. Raises
        `StaleToken` if the key was read or written with a newer one.
        """
        running = self._running.get(asyncio.get_running_loop()) or await self._open()
        return await running.run(running.operations.get, key, token)

    async def entry(self, key: Key, *, token: int | HasToken | None = None) -> Entry | None:
        """Return the value of ``key`` with its version and the time at which it expires, or None if there is no value.

        `cas` needs the version. If you pass a lease or its fencing token as ``token``, later writes with an older token
        are refused.
        """
        running = self._running.get(asyncio.get_running_loop()) or await self._open()
        return await running.run(running.operations.entry, key, token)

    async def get_many(self, keys: Iterable[K]) -> dict[K, bytes]:
        """Return the values of many keys as a dict. Keys without a value are left out.

        This takes far fewer requests than a `get` for each key.
        """
        running = self._running.get(asyncio.get_running_loop()) or await self._open()
        return await running.run(running.operations.get_many, keys)

    async def set(self, key: Key, value: bytes, *, ttl_s: float | None = None) -> None:
        """Write the value of ``key``. By default it never expires.

        With ``ttl_s``, it expires after so many seconds.
        """
        running = self._running.get(asyncio.get_running_loop()) or await self._open()
        await running.run(running.operations.set, key, value, ttl_s)

    async def set_many(self, values: Mapping[K, bytes], *, ttl_s: float | None = None) -> None:
        """Write many values, given as a dict by key.

        This is not atomic: if it raises an error, some of the values may have been written. The values expire after
        ``ttl_s`` seconds, if it is given.
        """
        running = self._running.get(asyncio.get_running_loop()) or await self._open()
        await running.run(running.operations.set_many, values, ttl_s)

    async def delete(self, key: Key) -> None:
        """Delete the value of ``key``, if there is one."""
        running = self._running.get(asyncio.get_running_loop()) or await self._open()
        await running.run(running.operations.delete, key)

    async def delete_many(self, keys: Iterable[K]) -> None:
        """Delete many keys. This takes far fewer requests than a `delete` for each key, and is not atomic either."""
        running = self._running.get(asyncio.get_running_loop()) or await self._open()
        await running.run(running.operations.delete_many, keys)

    async def update(
        self, key: Key, change: Callable[[bytes | None], bytes | None], *, ttl_s: float | KeepTtl | None = "keep"
    ) -> bytes | None:
        """Replace the value of ``key`` by the result of ``change(value)`` in one atomic step, and return the new value.

        ``change`` gets None if there is no value. If it returns None, nothing is written. It may be called several
        times, and has to be quick. By default the new value expires when the present one would. In a cache, the step is
        atomic except for a few seconds after a node has failed or come back.
        """
        running = self._running.get(asyncio.get_running_loop()) or await self._open()
        return await running.run_alone(running.operations.update, key, change, ttl_s)

    async def incr(self, key: Key, by: int = 1, *, ttl_s: float | None = None) -> int:
        """Add ``by`` to the number in ``key`` in one atomic step, and return the sum.

        A missing number counts as 0, and expires ``ttl_s`` seconds after this call; by default it never does. A number
        that exists expires when it would. It is stored as text, such as ``b"17"``. In a cache, the step is atomic
        except for a few seconds after a server has failed or come back.
        """
        running = self._running.get(asyncio.get_running_loop()) or await self._open()
        return await running.run_alone(running.operations.incr, key, by, ttl_s)

    async def decr(self, key: Key, by: int = 1, *, ttl_s: float | None = None) -> int:
        """Subtract ``by`` from the number in ``key`` in one atomic step, and return the difference."""
        return await self.incr(key, -whole_number("by", by), ttl_s=ttl_s)

    def scan(self, prefix: Key = b"") -> AsyncIterator[bytes]:
        """Return an iterator over the keys that begin with ``prefix``, in no particular order.

        The keys are read page by page, so the store can be used meanwhile, and only keys on which the servers
        differ are kept in memory. Keys that are written or deleted meanwhile may be missing or not. If a server fails
        meanwhile, some keys may come twice.
        """
        return self._scan(prefix_of(prefix))

    async def _scan(self, prefix: bytes) -> AsyncGenerator[bytes]:
        running = self._running.get(asyncio.get_running_loop()) or await self._open()
        scan = KeyScan(running, prefix)
        while not scan.done:
            page = await bulk.next_page(running, scan)
            for _, key in page.keys:
                yield key

    async def keys(self, prefix: Key = b"") -> list[bytes]:
        """Return the keys that begin with ``prefix``, sorted. For very many keys, use `scan` instead."""
        # This reads the names of all these keys, so the time it takes grows with their number. For very many use
        # `scan`.
        running = self._running.get(asyncio.get_running_loop()) or await self._open()
        return await bulk.list_keys(running, prefix_of(prefix))

    async def count(self, prefix: Key = b"") -> int:
        """Return how many keys begin with ``prefix``. This reads the names of all these keys."""
        running = self._running.get(asyncio.get_running_loop()) or await self._open()
        return await bulk.count_keys(running, prefix_of(prefix))

    def export(self, prefix: Key = b"") -> AsyncIterator[StoredItem]:
        """Return an iterator over the keys that begin with ``prefix``, with their values and times of expiry.

        The values are read page by page, as by `scan`. `restore` writes them into this store or another one.
        """
        return self._export(prefix_of(prefix))

    async def _export(self, prefix: bytes) -> AsyncGenerator[StoredItem]:
        running = self._running.get(asyncio.get_running_loop()) or await self._open()
        export = bulk.Export(running, prefix)
        while not export.done:
            for item in await export.next_items():
                yield item

    async def restore(
        self, items: bulk.AsyncItems, *, replace: bool = False, revive: bool = True, dry_run: bool = False
    ) -> Restored:
        """Write values that `export` returned into the store. Return how many were written.

        ``items`` is what `export` returns, or any iterable of `StoredItem`. Keys that have a value keep it, even if it
        is written at the same moment, unless ``replace`` is set. The values expire when the exported ones would.
        Without ``revive``, keys that were deleted within the last hour stay deleted. With ``dry_run`` nothing is
        written. If this is interrupted, it can be done again: a value that an earlier call wrote, and no one else
        since, is replaced.
        """
        running = self._running.get(asyncio.get_running_loop()) or await self._open()
        return await bulk.async_restore(running, items, CopyRules(replace, revive, dry_run))

    async def clear(self) -> None:
        """Delete all keys of the store that exist when this call begins."""
        running = self._running.get(asyncio.get_running_loop()) or await self._open()
        await bulk.delete_all(running)

    async def put(self, key: Key, value: bytes, *, token: int | HasToken, ttl_s: float | None = None) -> None:
        """Write the value of ``key`` as the holder of a lease.

        ``token`` is the lease or its fencing token. Raises `StaleToken` if the key was read or written with a newer
        token.
        """
        running = self._running.get(asyncio.get_running_loop()) or await self._open()
        await running.run(running.operations.put, key, value, token, ttl_s)

    async def cas(
        self, key: Key, value: bytes, *, version: Version | None, ttl_s: float | KeepTtl | None = "keep"
    ) -> Entry | None:
        """Write the value of ``key`` only if nobody has changed it since ``version`` (compare and set).

        ``version`` is that of an `Entry`; None stands for a key without a value. Return None, and write nothing, if
        another write came first. By default the new value expires when the present one would.
        """
        running = self._running.get(asyncio.get_running_loop()) or await self._open()
        return await running.run(running.operations.cas, key, value, version, ttl_s)

    async def get_or_fill(
        self,
        key: Key,
        fill: Callable[[], Awaitable[bytes]],
        *,
        ttl_s: float | None = None,
        lock: Client | None = None,
        wait_s: float = 10.0,
    ) -> bytes:
        """Return the value of ``key``. If there is none, write and return the value that ``fill()`` returns.

        If many tasks ask for the same missing key, one of them calls ``fill`` and the others wait. To have only one
        call among all processes, pass a client made by `aio.connect` as ``lock``. A task that has waited for
        ``wait_s`` seconds calls ``fill`` as well, so it must be safe if two calls run at the same time.
        """
        fill = function_of("fill", fill)
        check_fill_options(lock, Client, wait_s)
        found = await self.get(key)
        if found is not None:
            return found
        running = self._running.get(asyncio.get_running_loop()) or await self._open()
        async with running.flights.enter(key, wait_s), async_fill_lock(lock, self._name, key, wait_s):
            found = await self.get(key)
            if found is None:
                found = await fill()
                await self.set(key, found, ttl_s=ttl_s)
            return found

    async def aclose(self) -> None:
        """Close the connections of this store. It cannot be used afterwards; its values stay on the servers."""
        await self._close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self.aclose()
