"""Sends status updates to the browser tabs that show holdfast's web console.

One thread polls the lock engine on behalf of all tabs. It stops polling while no tab is connected.
"""

from __future__ import annotations

import asyncio
import json
import threading
from collections import deque
from collections.abc import AsyncGenerator, Callable, Sequence
from functools import partial
from typing import Any

from ..model import NUDGE, Signal
from ..runtimes.threads import drive
from ..sync import Client
from .collector import StatusCollector

LINGER_S = 10.0
"""How many seconds the web console keeps polling after its last browser tab has closed. If the user was only reloading
the tab, the full status is then ready at once.
"""

SAMPLES, EVENTS = 900, 100
"""How many chart points and events the web console keeps, to show recent history in a newly opened browser tab."""

MAX_UNSENT_UPDATES = 1000
"""The maximum number of unsent updates for one browser tab of the web console. A tab that falls further behind is
disconnected. It then reconnects and receives the full status.
"""


class OpenPage:
    """A browser page that has the web console open. It tracks the messages still to be sent to the page, and
    which locks the page shows.
    """

    def __init__(self) -> None:
        self.messages: asyncio.Queue[str | None] = asyncio.Queue()
        self.in_view: Sequence[str] = ()


class UpdateHub:
    """Sends the status of locks, and all changes, to the pages that are open in browsers.

    An instance belongs to one event loop. Other threads may only publish changes.
    """

    def __init__(self, client: Client, *, probe: bool = False) -> None:
        self.pages: dict[str, OpenPage] = {}
        self.active = threading.Event()
        """Set while any browser tab shows the web console, and for `LINGER_S` seconds after the last tab closes."""
        self._client, self._probe = client, probe
        self._loop = asyncio.get_running_loop()
        self._collector: StatusCollector | None = None
        self._last: dict[str, str] = {}
        self._locks: dict[str, str] = {}
        self._series = {"times": deque[Any](maxlen=SAMPLES), "events": deque[Any](maxlen=EVENTS)}
        self._pause: asyncio.TimerHandle | None = None
        self._closed = False
        self._thread = threading.Thread(target=self._collect, name="holdfast-console", daemon=True)

    def start(self) -> None:
        """Start the thread that polls the status of the locks, so that data are ready when a browser
        first opens the web console.
        """
        self._wake()
        self._thread.start()
        self._leave()

    def close(self) -> None:
        """Stop polling the lock engine, and disconnect all browsers that show the web console."""
        self._closed = True
        self.active.set()
        self.refresh()
        for page in self.pages.values():
            page.messages.put_nowait(None)

    # The following methods serve the pages of the web console that are open in browsers.

    async def follow(self, name: str) -> AsyncGenerator[str]:
        """Yield the server-sent events for the newly opened browser page ``name``: first the whole status of the
        locks, and then each change.
        """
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
        """Record which locks are currently visible on the browser page with the id ``name``, so that their
        status is polled most often.
        """
        if name in self.pages:
            self.pages[name].in_view = addresses
            self._update_view()

    def _update_view(self) -> None:
        """Tell the web console's status collector which locks the open browser pages currently show, so that it
        refreshes these most often.
        """
        if self._collector is not None:
            self._collector.in_view = list(dict.fromkeys(one for page in self.pages.values() for one in page.in_view))
            self.refresh()

    def refresh(self) -> None:
        """Trigger an immediate refresh of the status of the locks that the web console is showing in any browser."""
        if self._collector is not None:
            self._collector.follower.mailbox.post(Signal(NUDGE))

    def _wake(self) -> None:
        if self._pause is not None:
            self._pause.cancel()
        self.active.set()

    def _leave(self) -> None:
        """Stop polling the lock server after `LINGER_S` seconds, because the last browser has disconnected. If a
        browser connects before then, polling continues.
        """
        if not self._closed:
            self._pause = self._loop.call_later(LINGER_S, self.active.clear)

    def publish(self, kind: str, data: Any) -> None:
        """Send a status update to all connected browser pages, and keep it for pages that connect
        later. Any thread may call this.
        """
        if kind == "locks":
            locks = {f"{one['kind']}:{one['name']}": json.dumps(one) for one in data["locks"]}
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

    def _send(self, change: Callable[[], None], text: str) -> None:
        """Send the server-sent event ``text`` to all connected browsers.

        This method first runs ``change``, which applies the same event to the cached status of locks. Browsers that
        connect later start from that cache.
        """
        # There must be no `await` between change() and the loop below, or a browser page that connects in
        # between could miss the event.
        change()
        for name, page in [*self.pages.items()]:
            if page.messages.qsize() < MAX_UNSENT_UPDATES:
                page.messages.put_nowait(text)
            else:
                page.messages.put_nowait(None)
                del self.pages[name]

    def _collect(self) -> None:
        """Poll the status of locks in a loop, and send it to the connected browsers. Pause
        while no browser is connected.
        """
        collector = self._collector = StatusCollector(self._client.session, self.publish, probe=self._probe)
        while not self._closed:
            drive(collector.round())
            drive(collector.wait())
            self.active.wait()


def _event(kind: str, text: str) -> str:
    """Return the text of a server-sent event."""
    return f"event: {kind}\ndata: {text}\n\n"


def _locks_as_json(locks: Sequence[str], gone: str) -> str:
    """Combine the changed locks (``locks``) and the list of deleted ones (``gone``) into one JSON object.

    Both arguments are already encoded as JSON.
    """
    return f'{{"locks":[{",".join(locks)}],"gone":{gone}}}'
