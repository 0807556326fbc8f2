"""Opens and closes the connections of the blocking `ShardedStore`, also across forks and at exit."""

from __future__ import annotations

import contextlib
import threading
import weakref
from functools import partial
from typing import Any

from ..._runtime.threads import drive, refuse_subinterpreter
from ..._util import exits, forks, pickling
from ...errors import Misuse
from ...sync.client import Client
from ..data.map import StoreMap
from ..maintenance import map_cell
from .running import RunningStore
from .state import StoreOptions


class StoreBase(pickling.OneInProcess):
    """The base of the blocking `ShardedStore`. Without a ``map``, it loads one through ``client``."""

    def __init__(self, name: str, map: StoreMap | None, client: Client | None, options: StoreOptions) -> None:
        self._name, self._map, self._client, self._options = name, map, client, options
        self._opened: RunningStore | None = None
        self._opening = threading.RLock()
        self._closed = False
        _stores.add(self)

    @property
    def _running(self) -> RunningStore | None:
        """What this process has opened. It is never the parent's, whose writer id a child must not use."""
        forks.check()
        return self._opened

    def _open(self) -> RunningStore:
        """Return the store's connections. The first call opens them."""
        forks.check()
        with self._opening:
            if self._closed:
                raise Misuse("this store is closed: make a new ShardedStore")
            if self._opened is None:
                refuse_subinterpreter()
                map = self._map
                if self._client is not None:
                    map = drive(map_cell.load(self._client.session, self._name))
                assert map is not None
                running = RunningStore(map, self._options, self._client)
                if self._opened is not None:  # a signal handler interrupted this call and connected first
                    running.close()
                    return self._opened
                self._opened = running
                _all.add(running)
                exits.watch_child()
                weakref.finalize(self, _forget, running).atexit = False
            return self._opened

    def _close(self) -> None:
        forks.check()
        with self._opening:
            self._closed = True
            running, self._opened = self._opened, None
        if running is not None:
            running.close()

    def __reduce__(self) -> tuple[Any, ...]:
        again = partial(_make, type(self), self._name, self._map, self._client, self._options)
        return pickling.reduce("store", again, self._closed)

    def _after_fork(self) -> None:
        self._opened, self._opening = None, threading.RLock()


def _make(
    kind: type[StoreBase], name: str, map: StoreMap | None, client: Client | None, options: StoreOptions
) -> StoreBase:
    store = kind.__new__(kind)
    StoreBase.__init__(store, name, map, client, options)
    return store


_stores: weakref.WeakSet[StoreBase] = weakref.WeakSet()
_all: weakref.WeakSet[RunningStore] = weakref.WeakSet()
# A forked child keeps what it inherited here: garbage collection would close sockets that the parent uses.
_inherited: list[RunningStore] = []


def _forget(running: RunningStore) -> None:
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


def _close_all() -> None:
    for store in list(_stores):
        with contextlib.suppress(Exception):
            store._close()  # pyright: ignore[reportPrivateUsage]


exits.at_end(_close_all)
