"""The connections and threads of a blocking store in one process."""

import threading
from collections.abc import Callable, Coroutine
from typing import Any, override

from ..._runtime.threads import drive
from ..._util.clock import monotonic
from ..._util.contexts import BackgroundThread
from ..._util.thread_queue import new_event
from ...core.groups.watch import Watch
from ...errors import Misuse, Unavailable
from ...sync.client import Client
from ..data.map import StoreMap
from ..data.requests import Operation
from ..maintenance import map_cell
from ..transport.links import StoreLink
from .single_flight import SingleFlight
from .state import BACKGROUND_S, StoreClientState, StoreOptions

END_S = 1.0
"""How long `RunningStore.close` waits for each background thread to finish its present step."""


class RunningStore(StoreClientState):
    """A store's connections and threads. They do not refer to the `ShardedStore`, so that it can be
    garbage-collected.
    """

    link: StoreLink

    def __init__(
        self, map: StoreMap, options: StoreOptions, client: Client | None, *, founds: bool = True, checks: bool = True
    ) -> None:
        """With ``founds``, it may found a store on empty servers. With ``checks``, it probes them, and may write."""
        super().__init__(map, options, client, asynchronous=False, founds=founds)
        self.link = StoreLink(self.servers, lambda epoch: drive(self._newer_map(epoch)))
        self.flights = SingleFlight()
        # Unlike a task, a thread can hang in the function of its update while other callers run.
        self.updates = SingleFlight(stuck_s=self.options.within_s / 4)
        self._closing = new_event()
        self._watch: Watch[StoreMap] | None = None
        self._threads: list[threading.Thread] = []
        self._discarded = False
        try:
            if checks:
                drive(self._check_nodes())
            self._start_background(client)
        except Exception:
            self.close()
            raise

    def _start_background(self, client: Client | None) -> None:
        self._subscribe()
        if self._needs_maintenance:
            self._start_thread("maintenance", self._maintain)
        if client is not None:
            self._watch = watch = map_cell.watch(client.session, self.map.name)
            self._start_thread("map", lambda: self._follow_map(watch))

    def _start_thread(self, what: str, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        def run() -> None:
            try:
                drive(work())
            finally:
                if self._discarded:
                    self.link.close()

        thread = BackgroundThread(target=run, name=f"holdfast-store-{what}", daemon=True)
        thread.start()
        self._threads.append(thread)

    @override
    async def execute[T](self, operation: Operation[T]) -> T:
        try:
            return self.link.run(operation, monotonic() + BACKGROUND_S)
        except Misuse as error:
            if self._closing.is_set():
                # The connections were closed during the operation, which is no misuse.
                raise Unavailable(str(error)) from None
            raise

    @override
    async def sleep(self, delay_s: float) -> None:
        """Wait for ``delay_s`` seconds, or until this client is closed."""
        self.link.catch_up()
        self._closing.wait(max(0.0, delay_s))

    def close(self) -> None:
        self._stop()
        self.link.close()
        for thread in (*self._threads, *(self._subscribers.threads.values() if self._subscribers else ())):
            thread.join(END_S)

    @override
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
        if self._subscribers is not None:
            self._subscribers.close()
