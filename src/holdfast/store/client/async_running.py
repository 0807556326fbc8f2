"""The connections and tasks of an asyncio store in one event loop."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Coroutine
from typing import TYPE_CHECKING, Any, TypeVar

from ..._util.clock import monotonic
from ..._util.messages import get_logger
from ...aio.client import Client
from ...errors import HoldfastError
from ..data.map import StoreMap
from ..data.requests import Operation
from ..maintenance import map_cell
from ..maintenance.maintainer import StoreMaintainer
from ..transport.async_links import AsyncStoreLink
from .single_flight import AsyncSingleFlight
from .state import BACKGROUND_S, StoreClientState, StoreOptions

if TYPE_CHECKING:
    from ..transport.invalidation import AsyncInvalidationSubscriber

T = TypeVar("T")

log = get_logger("holdfast.store")


class AsyncRunningStore(StoreClientState):
    """A store's connections and tasks. They do not refer to the `ShardedStore`, so that it can be garbage-collected."""

    def __init__(self, map: StoreMap, options: StoreOptions, client: Client | None) -> None:
        super().__init__(map, options, asynchronous=True)
        self.link = AsyncStoreLink(self.servers, self._newer_map)
        self.flights = AsyncSingleFlight()
        self.updates = AsyncSingleFlight()
        self._client = client
        self._loop = asyncio.get_running_loop()
        self._maintainer = StoreMaintainer(self)
        self._tasks: list[asyncio.Task[None]] = []
        self._subscriber: AsyncInvalidationSubscriber | None = None

    async def begin(self) -> None:
        """Probe the nodes, and start the background tasks. Raise `Misuse` if they are the wrong nodes."""
        try:
            await self._maintainer.begin()
        except HoldfastError as error:
            log.info(
                "store %s: the health check of its nodes at startup failed, continuing without it: %s",
                self.map.name,
                error,
            )
        self.check(self._maintainer.diagnosis)
        self._subscribe()
        if self.options.keep:
            self._start_task("maintenance", self._maintain())
        if self._client is not None:
            self._start_task("map", self._follow_map(self._client))

    def _start_task(self, what: str, run: Coroutine[Any, Any, None]) -> None:
        self._tasks.append(asyncio.create_task(run, name=f"holdfast-store-{what}"))

    def _subscribe(self) -> None:
        """Subscribe to the Redis nodes' invalidations, if there is a local cache."""
        if self.cache is not None and self.servers.targets:
            from ..transport.invalidation import AsyncInvalidationSubscriber

            self._subscriber = self._subscriber or AsyncInvalidationSubscriber(self.servers, self.cache)
            self._subscriber.start()

    async def execute(self, operation: Operation[T]) -> T:
        """Run an operation of the maintenance, within `BACKGROUND_S`."""
        return await self.link.run(operation, monotonic() + BACKGROUND_S)

    async def sleep(self, delay_s: float) -> None:
        await asyncio.sleep(max(0.0, delay_s))

    async def refresh_map(self) -> None:
        if self._client is not None:
            self.use_map(await map_cell.load(self._client.session, self.map.name))

    def use_map(self, map: StoreMap) -> None:
        super().use_map(map)
        self._subscribe()

    async def _newer_map(self, epoch: int) -> StoreMap:
        """Return the map, after trying to reload it if it is older than ``epoch``."""
        if self.map.epoch < epoch:
            try:
                await self.refresh_map()
            except HoldfastError as error:
                log.info("store %s: the new list of its nodes cannot be loaded now: %s", self.map.name, error)
        return self.map

    async def _maintain(self) -> None:
        try:
            await self._maintainer.run()
        except Exception:
            log.exception(
                "store %s: this client has stopped the background checks and repairs of the store's nodes, "
                "because of an error",
                self.map.name,
            )

    async def _follow_map(self, client: Client) -> None:
        watch = map_cell.watch(client.session, self.map.name)
        try:
            while found := await watch.next_change():
                self.use_map(found[0])
        except HoldfastError as error:
            log.warning(
                "store %s: this client no longer learns of changes to the store's list of nodes: %s",
                self.map.name,
                error,
            )
        finally:
            with contextlib.suppress(HoldfastError):
                await watch.stop()

    async def close(self) -> None:
        self._maintainer.closing = True
        self._cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        if self._subscriber is not None:
            await self._subscriber.close()
        await self.link.close()

    def forget(self) -> None:
        """Cancel the tasks, from any thread: the store was garbage-collected, or closed from another event loop."""
        self._maintainer.closing = True
        if not self._loop.is_closed():
            with contextlib.suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self._cancel)

    def _cancel(self) -> None:
        for task in self._tasks:
            task.cancel()
        if self._subscriber is not None:
            self._subscriber.cancel()

    def abandon(self) -> None:
        """Drop the connections that a forked child inherited, without disturbing the parent."""
        self.link.abandon()
        if self._subscriber is not None:
            self._subscriber.abandon()
