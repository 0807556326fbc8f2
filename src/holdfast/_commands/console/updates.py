"""Sends updates to the console's open pages. One thread polls the engine for all, and pauses while there is none."""

import asyncio
import json
import threading
from collections import deque
from collections.abc import AsyncGenerator, Callable, Sequence
from functools import partial
from typing import Any

from ...model import NUDGE, Signal
from ...sync import Client
from ..core_access import drive
from .collector import StatusCollector

LINGER_S = 10.0
"""How long polling goes on after the last page has closed, so that a reload finds the status ready."""

SAMPLES = 900
EVENTS = 100
"""How many chart points and events are kept for a newly opened page."""

MAX_UNSENT_UPDATES = 1000
"""A page that falls further behind is disconnected. It then reconnects, and gets the whole status."""


class OpenPage:
    """The messages still to be sent to a page, and the locks that it shows."""

    def __init__(self) -> None:
        self.messages: asyncio.Queue[str | None] = asyncio.Queue()
        self.in_view: Sequence[str] = ()


class UpdateHub:
    """Sends the status and its changes to pages. It belongs to one event loop; other threads may only publish."""

    def __init__(self, client: Client, *, probe: bool = False) -> None:
        self.pages: dict[str, OpenPage] = {}
        self.active = threading.Event()
        """Set while a page is open, and for `LINGER_S` after that."""
        self._client = client
        self._probe = probe
        self._loop = asyncio.get_running_loop()
        self._collector: StatusCollector | None = None
        self._last: dict[str, str] = {}
        self._locks: dict[str, str] = {}
        self._series = {"times": deque[Any](maxlen=SAMPLES), "events": deque[Any](maxlen=EVENTS)}
        self._pause: asyncio.TimerHandle | None = None
        self._closed = False
        self._thread = threading.Thread(target=self._collect, name="holdfast-console", daemon=True)

    def start(self) -> None:
        """Start polling, so that data are ready for the first page."""
        self._wake()
        self._thread.start()
        self._leave()

    def close(self) -> None:
        """Stop polling, and disconnect all pages."""
        self._closed = True
        self.active.set()
        self.refresh()
        for page in self.pages.values():
            page.messages.put_nowait(None)

    async def follow(self, name: str) -> AsyncGenerator[str]:
        """Yield the server-sent events for the new page ``name``: the whole status, and then each change."""
        page = self.pages[name] = OpenPage()
        self._wake()
        try:
            for kind, text in [*self._last.items()]:
                yield _event(kind, text)
            series = {kind: [*points] for kind, points in self._series.items()}
            yield _event("whole", f'{{"locks":{_locks_as_json([*self._locks.values()], "[]")},{json.dumps(series)[1:]}')
            while (message := await page.messages.get()) is not None:
                yield message
        finally:
            if self.pages.get(name) is page:
                del self.pages[name]
            self._update_view()
            if not self.pages:
                self._leave()

    def set_view(self, name: str, addresses: Sequence[str]) -> None:
        """Note which locks are visible on the page ``name``."""
        if name in self.pages:
            self.pages[name].in_view = addresses
            self._update_view()

    def _update_view(self) -> None:
        if self._collector is not None:
            self._collector.in_view = list(
                dict.fromkeys(address for page in self.pages.values() for address in page.in_view)
            )
            self.refresh()

    def refresh(self) -> None:
        """Have the visible locks read at once."""
        if self._collector is not None:
            self._collector.follower.mailbox.post(Signal(NUDGE))

    def _wake(self) -> None:
        if self._pause is not None:
            self._pause.cancel()
        self.active.set()

    def _leave(self) -> None:
        """Pause polling after `LINGER_S`, unless a page connects before."""
        if not self._closed:
            self._pause = self._loop.call_later(LINGER_S, self.active.clear)

    def publish(self, kind: str, data: Any) -> None:
        """Send an update to all pages, and keep it for later ones. Any thread may call this."""
        change: Callable[[], None] | None
        if kind == "polled":  # kept for a later page, it would pass off old data as live
            change = None
            text = json.dumps(data)
        elif kind == "locks":
            locks = {f"{lock['kind']}:{lock['name']}": json.dumps(lock) for lock in data["locks"]}
            change = partial(self._keep_locks, locks, data["gone"])
            text = _locks_as_json([*locks.values()], json.dumps(data["gone"]))
        elif kind in self._series:
            change = partial(self._series[kind].extend, data)
            text = json.dumps(data)
        else:
            text = json.dumps(data)
            change = partial(self._last.__setitem__, kind, text)
        if not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self._send, change, _event(kind, text))

    def _keep_locks(self, locks: dict[str, str], gone: Sequence[str]) -> None:
        self._locks.update(locks)
        for address in gone:
            self._locks.pop(address, None)

    def _send(self, change: Callable[[], None] | None, text: str) -> None:
        """Apply ``change`` to the status that later pages start from, and send its event, ``text``, to all pages."""
        # With an `await` before the loop, a page that connects in between could miss the event.
        if change is not None:
            change()
        for name, page in [*self.pages.items()]:
            if page.messages.qsize() < MAX_UNSENT_UPDATES:
                page.messages.put_nowait(text)
            else:
                page.messages.put_nowait(None)
                del self.pages[name]

    def _collect(self) -> None:
        collector = self._collector = StatusCollector(self._client.session, self.publish, probe=self._probe)
        while not self._closed:
            drive(collector.round())
            drive(collector.wait())
            if not self.active.is_set():
                # What is known now will be old when the next page opens, and that page would show it as live.
                collector.pause()
                if not self._loop.is_closed():
                    self._loop.call_soon_threadsafe(self._forget_last_poll)
                self.active.wait()

    def _forget_last_poll(self) -> None:
        for kind in ("engine", "fleet", "listed"):
            self._last.pop(kind, None)


def _event(kind: str, text: str) -> str:
    """Return the text of a server-sent event."""
    return f"event: {kind}\ndata: {text}\n\n"


def _locks_as_json(locks: Sequence[str], gone: str) -> str:
    """Join the changed and the deleted locks, which are JSON already, into one object."""
    return f'{{"locks":[{",".join(locks)}],"gone":{gone}}}'
