"""Opens and closes the connections of the asyncio `ShardedStore`, also across forks."""

from __future__ import annotations

import asyncio
import weakref
from functools import partial
from typing import Any

from ..._util import forks, pickling
from ...aio.client import Client
from ...errors import Misuse
from ..data.map import StoreMap
from ..maintenance import map_cell
from .async_running import AsyncRunningStore
from .state import StoreOptions


class AsyncStoreBase(pickling.OneInProcess):
    """The base of the asyncio `ShardedStore`. Without a ``map``, it loads one through ``client``."""

    def __init__(self, name: str, map: StoreMap | None, client: Client | None, options: StoreOptions) -> None:
        self._name, self._map, self._client, self._options = name, map, client, options
        self._opened: dict[asyncio.AbstractEventLoop, AsyncRunningStore] = {}
        self._opening: dict[asyncio.AbstractEventLoop, asyncio.Lock] = {}
        self._closed = False
        _stores.add(self)

    @property
    def _running(self) -> dict[asyncio.AbstractEventLoop, AsyncRunningStore]:
        """What this process has opened. It is never the parent's, whose writer id a child must not use."""
        forks.check()
        return self._opened

    async def _open(self) -> AsyncRunningStore:
        """Return the connections of the running event loop. The first call opens them."""
        forks.check()
        loop = asyncio.get_running_loop()
        async with self._opening.setdefault(loop, asyncio.Lock()):
            if self._closed:
                raise Misuse("this store is closed: make a new ShardedStore")
            for other in [other for other in self._opened if other.is_closed()]:
                del self._opened[other], self._opening[other]
            if loop not in self._opened:
                map = self._map
                if self._client is not None:
                    map = await map_cell.load(self._client.session, self._name)
                assert map is not None
                running = AsyncRunningStore(map, self._options, self._client)
                _all.add(running)
                weakref.finalize(self, _forget, running).atexit = False
                try:
                    await running.begin()
                except BaseException:
                    await running.close()
                    raise
                self._opened[loop] = running
            return self._opened[loop]

    async def _close(self) -> None:
        """Close the connections of all event loops. Only those of the running loop are awaited."""
        forks.check()
        self._closed = True
        running = self._opened.pop(asyncio.get_running_loop(), None)
        others, self._opened = self._opened, {}
        if running is not None:
            await running.close()
        for other in others.values():
            other.forget()

    def __reduce__(self) -> tuple[Any, ...]:
        again = partial(_make, type(self), self._name, self._map, self._client, self._options)
        return pickling.reduce("store", again, self._closed)

    def _after_fork(self) -> None:
        self._opened, self._opening = {}, {}


def _make(
    kind: type[AsyncStoreBase], name: str, map: StoreMap | None, client: Client | None, options: StoreOptions
) -> AsyncStoreBase:
    store = kind.__new__(kind)
    AsyncStoreBase.__init__(store, name, map, client, options)
    return store


_stores: weakref.WeakSet[AsyncStoreBase] = weakref.WeakSet()
_all: weakref.WeakSet[AsyncRunningStore] = weakref.WeakSet()
# A forked child keeps what it inherited here: garbage collection would close sockets that the parent uses.
_inherited: list[AsyncRunningStore] = []


def _forget(running: AsyncRunningStore) -> None:
    forks.check()
    if running in _all:
        running.forget()


def _after_fork() -> None:
    for running in list(_all):
        running.abandon()
        _inherited.append(running)
    _all.clear()
    for store in list(_stores):
        store._after_fork()  # pyright: ignore[reportPrivateUsage]


forks.in_child(_after_fork)
