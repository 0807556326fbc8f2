"""Opens and closes the connections of the asyncio `ShardedStore`."""

from __future__ import annotations

import asyncio
from typing import Any

from ..._util import forks
from .async_running import AsyncRunningStore
from .base import StoreLifetime, remake


def _make(*arguments: Any) -> StoreLifetime:
    return remake(*arguments)  # Earlier releases know only this name, so pickles must have it.


class AsyncStoreBase(StoreLifetime):
    """The base of the asyncio `ShardedStore`."""

    def __reduce__(self) -> tuple[Any, ...]:
        return self._reduce(_make)

    def _reset(self) -> None:
        self._opened: dict[asyncio.AbstractEventLoop, AsyncRunningStore] = {}
        self._opening: dict[asyncio.AbstractEventLoop, asyncio.Lock] = {}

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
            self._check_open()
            for other in [other for other in self._opened if other.is_closed()]:
                del self._opened[other], self._opening[other]
            if loop not in self._opened:
                running = AsyncRunningStore(await self._first_map(), self._options, self._client)
                self._own(running)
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
