"""Shows the nodes of stores in the console, and drains them."""

from __future__ import annotations

import secrets
import shlex
import threading
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from ...errors import HoldfastError, Misuse
from ...store.client.admin import PlannedChange, StoreAdmin
from ...sync import Client

LOOK_S = 5.0
MOVING_S = 1.0
"""How often the status of a store is read: normally, and while its data moves."""


class _Drain(NamedTuple):
    """The state of a drain that this console has started. ``trouble`` is the error that ended it."""

    id: str
    is_running: bool = True
    trouble: str = ""


class StoreOverview:
    """A poller that publishes the status of stores."""

    def __init__(self, client: Client, names: Sequence[str], publish: Callable[[str, Any], None]) -> None:
        self._client = client
        self._names = names
        self._publish = publish
        self._drains: dict[str, _Drain] = {}  # the latest of each store
        self._starting = threading.Lock()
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

    def drain(self, name: str, node: str, epoch: int) -> str:
        """Start draining ``node`` in the background, and return the id under which the store's status reports that.

        If the drain is interrupted, `holdfast store apply` continues it.

        Raises `Misuse` if the store map has changed since ``epoch``, which the user has seen.
        """
        planned = self.plan(name, node)
        with self._starting:
            # A drain that has only just started has not changed the map yet.
            is_draining = name in self._drains and self._drains[name].is_running
            if planned.before.epoch != epoch or planned.before.moving or is_draining:
                raise Misuse(
                    "no data was moved off this node, because the nodes of the store have changed in the "
                    "meantime: review the change and confirm again"
                )
            drain = self._drains[name] = _Drain(secrets.token_hex(8))
        threading.Thread(target=self._apply, args=(name, planned), name="holdfast-console-drain", daemon=True).start()
        self._wake.set()
        return drain.id

    def _apply(self, name: str, planned: PlannedChange) -> None:
        trouble = "an unexpected error, which is in the console's output"
        try:
            StoreAdmin(self._client, name).apply(planned)
            trouble = ""
        except HoldfastError as wrong:
            trouble = f"{wrong} (holdfast store apply {shlex.quote(name)} continues the change)"
        finally:
            self._drains[name] = self._drains[name]._replace(is_running=False, trouble=trouble)
            self._wake.set()

    def _follow(self, active: threading.Event) -> None:
        while not self._closed.is_set():
            self._wake.clear()
            stores = [self._status(name) for name in self._names]
            self._publish("stores", stores)
            is_draining = any(store["drain"]["is_running"] for store in stores if store["drain"])
            is_moving = is_draining or any(store.get("moving") for store in stores)
            if not self._closed.is_set():  # `close` may have woken this thread before the `clear` above
                self._wake.wait(MOVING_S if is_moving else LOOK_S)
            active.wait()

    def _status(self, name: str) -> dict[str, Any]:
        # Read the drain first, so that its end is never published with the nodes' state from before.
        drain = self._drains[name]._asdict() if name in self._drains else None
        try:
            return {**StoreAdmin(self._client, name).status().to_dict(), "trouble": "", "drain": drain}
        except HoldfastError as wrong:
            return {"name": name, "trouble": str(wrong), "drain": drain}
