"""Manages the connections of the synchronous `ShardedStore`: opens them on first use, handles forks, and closes
them when the process exits.
"""

from __future__ import annotations

import atexit
import contextlib
import os
import threading
import weakref
from functools import partial
from typing import Any

from ... import pickling
from ...errors import Misuse
from ...runtimes.threads import drive, refuse_subinterpreter
from ...sync.client import Client
from ..data.map import StoreMap
from ..maintenance import map_cell
from .running import RunningStore
from .state import StoreOptions


class StoreBase(pickling.OneInProcess):
    """The base class of the synchronous (non-async) `ShardedStore`. It opens and closes the
    connections to the store's servers, which all threads share.
    """

    # `map` lists the servers of the key-value store. If it is None, the list is loaded through `client`.

    def __init__(self, name: str, map: StoreMap | None, client: Client | None, options: StoreOptions) -> None:
        self._name, self._map, self._client, self._options = name, map, client, options
        self._running: RunningStore | None = None
        self._opening = threading.RLock()
        self._closed = False
        _stores.add(self)

    def _open(self) -> RunningStore:
        """Return the store's connections. The first call opens them."""
        with self._opening:
            if self._closed:
                raise Misuse("this store is closed: make a new ShardedStore")
            if self._running is None:
                refuse_subinterpreter()
                map = self._map
                if self._client is not None:
                    map = drive(map_cell.load(self._client.session, self._name))
                assert map is not None
                running = RunningStore(map, self._options, self._client)
                if self._running is not None:  # a signal handler interrupted this call and connected first
                    running.close()
                    return self._running
                self._running = running
                weakref.finalize(self, running.forget).atexit = False
            return self._running

    def _close(self) -> None:
        """Close the store's connections. Later use of the store raises `Misuse`."""
        with self._opening:
            self._closed = True
            running, self._running = self._running, None
        if running is not None:
            running.close()

    def __reduce__(self) -> tuple[Any, ...]:
        """Make this store picklable. The copy in another process opens its own connections."""
        again = partial(_make, type(self), self._name, self._map, self._client, self._options)
        return pickling.reduce("store", again, self._closed)

    def _after_fork(self) -> None:
        running, self._running, self._opening = self._running, None, threading.RLock()
        if running is not None:
            running.abandon()
            _inherited.append(running)


def _make(
    kind: type[StoreBase], name: str, map: StoreMap | None, client: Client | None, options: StoreOptions
) -> StoreBase:
    store = kind.__new__(kind)
    StoreBase.__init__(store, name, map, client, options)
    return store


_stores: weakref.WeakSet[StoreBase] = weakref.WeakSet()
# In a forked child, this list keeps the parent's store objects from being garbage-collected, which would close sockets
# that the parent still uses.
_inherited: list[RunningStore] = []


def _after_fork() -> None:
    for store in list(_stores):
        store._after_fork()  # pyright: ignore[reportPrivateUsage]


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)


@atexit.register
def _close_all() -> None:
    for store in list(_stores):
        with contextlib.suppress(Exception):
            store._close()  # pyright: ignore[reportPrivateUsage]
