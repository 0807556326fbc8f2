"""Open a store of either API, and use it from blocking code."""

from typing import Any

import holdfast
from holdfast import aio
from tests.support.blocking import Blocking, Loop


class Guest(Blocking):
    """A store that uses the event loop of another `Blocking` object, and does not close it."""

    def close(self) -> None:
        self._call("aclose", (), {})


def open_store(api: str, nodes: Any, *, preset: str = "", **options: Any) -> Any:
    """Open a store for blocking code. ``nodes`` may also be a client of `blocking.connect`."""
    kind = holdfast.ShardedStore if api == "sync" else aio.ShardedStore
    inner = nodes._inner if isinstance(nodes, Blocking) else nodes
    store = kind.cache(inner, **options) if preset == "cache" else kind(inner, **options)
    if api == "sync":
        return store
    return Guest(store, nodes._loop) if isinstance(nodes, Blocking) else Blocking(store, Loop())
