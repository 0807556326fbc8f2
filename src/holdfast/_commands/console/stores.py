"""Shows the nodes of stores in the console, and drains them."""

import threading
from collections.abc import Callable, Sequence
from typing import Any

from ...errors import HoldfastError, Misuse
from ...store.client.admin import PlannedChange, StoreAdmin
from ...store.maintenance.map_cell import ChangeProgress
from ...sync import Client

LOOK_S = 5.0
MOVING_S = 1.0
"""How often the status of a store is read: normally, and while its data moves."""


class StoreOverview:
    """A poller that publishes the status of stores."""

    def __init__(self, client: Client, names: Sequence[str], publish: Callable[[str, Any], None]) -> None:
        self._client = client
        self._names = names
        self._publish = publish
        self._draining: set[str] = set()  # the names of the stores
        self._wake = threading.Event()
        self._closed = threading.Event()

    def start(self, active: threading.Event) -> None:
        """Start the polling thread. It pauses while ``active`` is not set."""
        if self._names:
            threading.Thread(target=self._follow, args=(active,), name="holdfast-console-stores", daemon=True).start()

    def close(self) -> None:
        """Stop the thread that polls the status of the key-value stores."""
        self._closed.set()
        self._wake.set()

    def plan(self, name: str, node: str) -> PlannedChange:
        """Return what draining ``node`` would move. Raises `Misuse` if it cannot be drained."""
        if name not in self._names:
            raise Misuse(
                f"the web console was not started for the store {name!r}: restart the console with --store {name}"
            )
        return StoreAdmin(self._client, name).plan(drain=[node])

    def apply(self, name: str, planned: PlannedChange, on_progress: Callable[[ChangeProgress], object]) -> None:
        """Carry out a plan, and read the store's status more often meanwhile."""
        self._draining.add(name)
        self._wake.set()
        try:
            StoreAdmin(self._client, name).apply(planned, told=on_progress)
        finally:
            self._draining.discard(name)
            self._wake.set()

    def _follow(self, active: threading.Event) -> None:
        while not self._closed.is_set():
            self._wake.clear()
            stores = [self._status(name) for name in self._names]
            self._publish("stores", stores)
            is_moving = bool(self._draining) or any(store.get("moving") for store in stores)
            if not self._closed.is_set():  # `close` may have woken this thread before the `clear` above
                self._wake.wait(MOVING_S if is_moving else LOOK_S)
            active.wait()

    def _status(self, name: str) -> dict[str, Any]:
        try:
            return {**StoreAdmin(self._client, name).status().to_dict(), "trouble": ""}
        except HoldfastError as wrong:
            return {"name": name, "trouble": str(wrong)}
