"""The connections and tasks of an asyncio store in one event loop."""

import asyncio
import contextlib
import os
from collections.abc import AsyncGenerator, Callable, Coroutine
from typing import Any, override

from ..._util.clock import monotonic
from ..._util.contexts import in_empty_context
from ...aio.client import Client
from ..data.map import StoreMap
from ..data.requests import Operation
from ..maintenance import map_cell
from ..transport.async_links import AsyncStoreLink
from .single_flight import AsyncSingleFlight
from .state import BACKGROUND_S, StoreClientState, StoreOptions


class AsyncRunningStore(StoreClientState):
    """A store's connections and tasks. They do not refer to the `ShardedStore`, so that it can be garbage-collected."""

    link: AsyncStoreLink

    def __init__(self, map: StoreMap, options: StoreOptions, client: Client | None) -> None:
        super().__init__(map, options, client, asynchronous=True, founds=True)
        self.link = AsyncStoreLink(self.servers, self._newer_map)
        self.flights = AsyncSingleFlight()
        self.updates = AsyncSingleFlight()
        self._loop = asyncio.get_running_loop()
        self._tasks: list[asyncio.Task[None]] = []
        self._closing: asyncio.Task[None] | None = None  # the loop refers to a task only weakly
        self._loop_watch = self._disconnect_with_loop()
        self.disown: Callable[[], object] = lambda: None
        """Lets this object be garbage-collected before its store."""

    async def begin(self) -> None:
        """Probe the nodes, and start the background tasks. Raise `Misuse` if they are the wrong nodes."""
        if self.servers.targets:
            await anext(self._loop_watch)
        await self._check_nodes()
        self._subscribe()
        if self._needs_maintenance:
            self._start_task("maintenance", self._maintain())
        if self._client is not None:
            self._start_task("map", self._follow_map(map_cell.watch(self._client.session, self.map.name)))

    async def _disconnect_with_loop(self) -> AsyncGenerator[None]:
        """Close the sockets when the loop shuts down its generators, since nothing can close them after the loop.

        A task would not do: applications cancel all tasks, and then still use the store.
        """
        pid = os.getpid()
        try:
            yield
        finally:
            if os.getpid() == pid:  # a forked child must leave the parent's sockets alone
                if self._subscribers is not None:
                    self._subscribers.abort()
                    await self._subscribers.close()
                await self.link.disconnect()

    def _start_task(self, what: str, run: Coroutine[Any, Any, None]) -> None:
        self._tasks.append(in_empty_context(asyncio.create_task, run, name=f"holdfast-store-{what}"))

    @override
    async def execute[T](self, operation: Operation[T]) -> T:
        return await self.link.run(operation, monotonic() + BACKGROUND_S)

    @override
    async def sleep(self, delay_s: float) -> None:
        await asyncio.sleep(max(0.0, delay_s))

    async def close(self) -> None:
        self.disown()
        self._maintainer.closing = True
        self._cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        if self._subscribers is not None:
            await self._subscribers.close()
        await self.link.close()
        with contextlib.suppress(RuntimeError):  # the loop is closing the generator just now
            await self._loop_watch.aclose()

    def close_from_outside(self) -> None:
        """Have the event loop close this, from another thread. A loop that is not running does so at its end."""
        self.forget()
        self.disown()
        if self._loop.is_running():
            with contextlib.suppress(RuntimeError):  # the loop has just been closed
                in_empty_context(self._loop.call_soon_threadsafe, self._start_closing)

    def _start_closing(self) -> None:
        self._closing = asyncio.create_task(self.close(), name="holdfast-store-close")

    @override
    def forget(self) -> None:
        """Cancel the tasks, from any thread: the store was garbage-collected, or closed from another event loop."""
        self._maintainer.closing = True
        if not self._loop.is_closed():
            with contextlib.suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self._cancel)

    def _cancel(self) -> None:
        for task in self._tasks:
            task.cancel()
        if self._subscribers is not None:
            self._subscribers.cancel()
