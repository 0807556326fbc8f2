"""The connections and threads of a blocking store in one process."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable
from typing import TYPE_CHECKING, TypeVar

from ..._runtime.threads import drive
from ..._util.clock import monotonic
from ..._util.messages import get_logger
from ...core.groups.watch import Watch
from ...errors import HoldfastError, Misuse, Unavailable
from ...sync.client import Client
from ..data.map import StoreMap
from ..data.requests import Operation
from ..maintenance import map_cell
from ..maintenance.maintainer import StoreMaintainer
from ..transport.links import StoreLink
from .single_flight import SingleFlight
from .state import BACKGROUND_S, StoreClientState, StoreOptions

if TYPE_CHECKING:
    from ..transport.invalidation import InvalidationSubscriber

T = TypeVar("T")

log = get_logger("holdfast.store")

END_S = 1.0
"""How long `RunningStore.close` waits for each background thread to finish its present step."""


class RunningStore(StoreClientState):
    """A store's connections and threads. They do not refer to the `ShardedStore`, so that it can be
    garbage-collected.
    """

    def __init__(
        self,
        map: StoreMap,
        options: StoreOptions,
        client: Client | None,
        *,
        founds: bool = True,
        checks: bool = True,
    ) -> None:
        """With ``founds``, it may found a store on empty servers. With ``checks``, it probes them, and may write."""
        super().__init__(map, options, asynchronous=False)
        self.link = StoreLink(self.servers, self._newer_map)
        self.flights = SingleFlight()
        self.updates = SingleFlight()
        self._client = client
        self._closing = threading.Event()
        self._maintainer = StoreMaintainer(self, founds=founds)
        self._watch: Watch[StoreMap] | None = None
        self._threads: list[threading.Thread] = []
        self._subscriber: InvalidationSubscriber | None = None
        self._discarded = False
        if checks:
            self._check_nodes()
        self._subscribe()
        if options.keep:
            self._start_thread("maintenance", self._maintain)
        if client is not None:
            self._watch = watch = map_cell.watch(client.session, map.name)
            self._start_thread("map", lambda: self._follow_map(watch))

    def _check_nodes(self) -> None:
        """Probe the nodes, and make quick fixes. Raise `Misuse` if they are the wrong nodes."""
        try:
            drive(self._maintainer.begin())
        except HoldfastError as error:
            log.info("store %s: the check of its nodes at startup could not be completed: %s", self.map.name, error)
        try:
            self.check(self._maintainer.diagnosis)
        except Misuse:
            self.link.close()
            raise

    def _start_thread(self, what: str, run: Callable[[], None]) -> None:
        thread = threading.Thread(target=run, name=f"holdfast-store-{what}", daemon=True)
        thread.start()
        self._threads.append(thread)

    def _subscribe(self) -> None:
        """Subscribe to the Redis nodes' invalidations, if there is a local cache."""
        if self.cache is not None and self.servers.targets:
            from ..transport.invalidation import InvalidationSubscriber

            self._subscriber = self._subscriber or InvalidationSubscriber(self.servers, self.cache)
            self._subscriber.start()

    async def execute(self, operation: Operation[T]) -> T:
        """Run an operation of the maintenance, within `BACKGROUND_S`."""
        try:
            return self.link.run(operation, monotonic() + BACKGROUND_S)
        except Misuse as error:
            if self._closing.is_set():
                # The connections were closed during the operation, which is no misuse.
                raise Unavailable(str(error)) from None
            raise

    async def sleep(self, delay_s: float) -> None:
        """Wait for ``delay_s`` seconds, or until this client is closed."""
        self.link.catch_up()
        self._closing.wait(max(0.0, delay_s))

    async def refresh_map(self) -> None:
        if self._client is not None:
            self.use_map(await map_cell.load(self._client.session, self.map.name))

    def use_map(self, map: StoreMap) -> None:
        super().use_map(map)
        self._subscribe()

    def _newer_map(self, epoch: int) -> StoreMap:
        """Return the map, after trying to reload it if it is older than ``epoch``."""
        if self.map.epoch < epoch:
            try:
                drive(self.refresh_map())
            except HoldfastError as error:
                log.info("store %s: the new list of its nodes cannot be loaded now: %s", self.map.name, error)
        return self.map

    def _maintain(self) -> None:
        try:
            drive(self._maintainer.run())
        except Exception:
            if not self._closing.is_set():
                log.exception(
                    "store %s: an error has stopped this client's background maintenance of the store's nodes",
                    self.map.name,
                )
        finally:
            self._thread_ends()

    def _follow_map(self, watch: Watch[StoreMap]) -> None:
        try:
            while found := drive(watch.next_change()):
                self.use_map(found[0])
        except HoldfastError as error:
            if not self._closing.is_set():
                log.warning(
                    "store %s: this client no longer learns about changes to the store's nodes, because "
                    "watching the list of nodes failed: %s",
                    self.map.name,
                    error,
                )
        finally:
            with contextlib.suppress(HoldfastError):
                drive(watch.stop())
            self._thread_ends()

    def _thread_ends(self) -> None:
        if self._discarded:
            self.link.close()

    def close(self) -> None:
        self._stop()
        self.link.close()
        for thread in (*self._threads, *(self._subscriber.threads.values() if self._subscriber is not None else ())):
            thread.join(END_S)

    def forget(self) -> None:
        """Stop the threads of a store that was garbage-collected.

        This can run in any thread, even one that holds a lock of this object. So the threads close the connections.
        """
        self._discarded = True
        self._stop()
        if not self._threads:
            self.link.close()

    def _stop(self) -> None:
        self._maintainer.closing = True
        self._closing.set()
        if self._watch is not None:
            self._watch.end()
        if self._subscriber is not None:
            self._subscriber.close()

    def abandon(self) -> None:
        """Drop the connections that a forked child inherited, without disturbing the parent."""
        self.link.abandon()
        if self._subscriber is not None:
            self._subscriber.abandon()
