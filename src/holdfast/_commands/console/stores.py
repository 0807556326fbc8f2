"""Shows the nodes of stores in the console, and drains them."""

from __future__ import annotations

import shlex
import threading
from collections.abc import Callable, Sequence
from typing import Any

from ...errors import HoldfastError, Misuse
from ...store.client.admin import PlannedChange, StoreAdmin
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
        # For each store, the error that ended its last change of nodes.
        self._troubles: dict[str, str] = {}
        self._closed = threading.Event()

    def start(self, active: threading.Event) -> None:
        """Start the polling thread. It pauses while ``active`` is not set."""
        if self._names:
            threading.Thread(target=self._follow, args=(active,), name="holdfast-console-stores", daemon=True).start()

    def close(self) -> None:
        """Stop the thread that polls the status of the key-value stores."""
        self._closed.set()

    def plan(self, name: str, node: str) -> PlannedChange:
        """Return what draining ``node`` would move. Raises `Misuse` if it cannot be drained."""
        if name not in self._names:
            raise Misuse(
                f"the web console was not started for the store {name!r}: restart the console with --store {name}"
            )
        return StoreAdmin(self._client, name).plan(drain=[node])

    def drain(self, name: str, node: str, epoch: int) -> None:
        """Start draining ``node`` in the background. If that is interrupted, `holdfast store apply` continues it.

        Raises `Misuse` if the store map has changed since ``epoch``, which the user has seen.
        """
        planned = self.plan(name, node)
        if planned.before.epoch != epoch or planned.before.moving:
            raise Misuse(
                "no data was moved off this node, because the nodes of the store have changed in the "
                "meantime: review the change and confirm again"
            )
        self._troubles.pop(name, None)
        threading.Thread(target=self._apply, args=(name, planned), name="holdfast-console-drain", daemon=True).start()

    def _apply(self, name: str, planned: PlannedChange) -> None:
        try:
            StoreAdmin(self._client, name).apply(planned)
        except HoldfastError as trouble:
            self._troubles[name] = f"{trouble} (holdfast store apply {shlex.quote(name)} continues the change)"

    def _follow(self, active: threading.Event) -> None:
        while not self._closed.is_set():
            stores = [self._status(name) for name in self._names]
            self._publish("stores", stores)
            self._closed.wait(MOVING_S if any(store.get("moving") for store in stores) else LOOK_S)
            active.wait()

    def _status(self, name: str) -> dict[str, Any]:
        trouble = self._troubles.get(name, "")
        try:
            return {**StoreAdmin(self._client, name).status().to_dict(), "trouble": trouble}
        except HoldfastError as wrong:
            return {"name": name, "trouble": str(wrong)}
