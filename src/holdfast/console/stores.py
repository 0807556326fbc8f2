"""Lets holdfast's web console display the servers of replicated key-value stores, and move all data
off a server ("drain" it).
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from typing import Any

from ..errors import HoldfastError, Misuse
from ..store.client.admin import PlannedChange, StoreAdmin
from ..sync import Client

LOOK_S, MOVING_S = 5.0, 1.0
"""How often the status of a store is read: normally, and while its data moves."""


class StoreOverview:
    """A background poller that reads the status of key-value stores and sends it to the browsers
    that show the web console.
    """

    def __init__(self, client: Client, names: Sequence[str], publish: Callable[[str, Any], None]) -> None:
        self._client, self._names, self._publish = client, names, publish
        # For each key-value store, this holds the error that ended the last attempt to change its list of servers.
        self._troubles: dict[str, str] = {}
        self._closed = threading.Event()

    def start(self, active: threading.Event) -> None:
        """Start a thread that polls the status of the key-value stores. It pauses while the
        event ``active`` is not set.
        """
        if self._names:
            threading.Thread(target=self._follow, args=(active,), name="holdfast-console-stores", daemon=True).start()

    def close(self) -> None:
        """Stop the thread that polls the status of the key-value stores."""
        self._closed.set()

    def plan(self, name: str, node: str) -> PlannedChange:
        """Return a plan of the data that would be moved if ``node`` of the store ``name`` were drained (emptied).

        Raises `Misuse` if the node cannot be drained.
        """
        if name not in self._names:
            raise Misuse(
                f"the web console was not started for the store {name!r}: restart the console with --store {name}"
            )
        return StoreAdmin(self._client, name).plan(drain=[node])

    def drain(self, name: str, node: str, epoch: int) -> None:
        """Start moving all data off one server of a key-value store, in the background. ``name`` is the store,
        and ``node`` is the server.

        ``epoch`` is the version of the store's server list that the user last saw. Raises `Misuse` if
        the list has changed since.

        If the move is interrupted, `holdfast store apply` can continue it.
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
            self._troubles[name] = f"{trouble} (holdfast store apply {name} continues the change)"

    def _follow(self, active: threading.Event) -> None:
        while not self._closed.is_set():
            stores = [self._status(name) for name in self._names]
            self._publish("stores", stores)
            self._closed.wait(MOVING_S if any(one.get("moving") for one in stores) else LOOK_S)
            active.wait()

    def _status(self, name: str) -> dict[str, Any]:
        trouble = self._troubles.get(name, "")
        try:
            return {**StoreAdmin(self._client, name).status().to_dict(), "trouble": trouble}
        except HoldfastError as wrong:
            return {"name": name, "trouble": str(wrong)}
