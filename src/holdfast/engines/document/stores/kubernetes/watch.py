"""Watches the Kubernetes Lease objects that store a client's locks, and reports their changes.

A single watch request to the API server covers all of them.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import queue
import threading
from collections.abc import Callable
from urllib.parse import quote

from .....chance import chance
from .....clock import monotonic
from .....errors import HoldfastError, Misuse
from .....messages import get_logger
from .....thread_queue import ThreadQueue
from ...store import Document, DocumentWatch, Throttled
from .api import ApiConnection, ApiServer, parsed
from .lease import KEY, PREFIX, document_in, label_of

log = get_logger("holdfast.kubernetes")

CONNECT_S = 10.0
"""The timeout, in seconds, for connecting to the Kubernetes API server. The same timeout applies again to the
start of the server's response.
"""

STREAM_S = 240
"""How many seconds one Kubernetes watch request stays open. It is then replaced by a new one, which leaves out the
objects that this client no longer needs.
"""

LINGER_S = 60.0
"""For how many seconds a Kubernetes Lease object is still watched after this client has unsubscribed from it. The
client may soon need the same lock again.
"""

LONGEST_PAUSE_S = 10.0
"""The upper limit, in seconds, of the backoff before a failed Kubernetes watch request is retried."""

MOST_NAMED = 100
"""The maximum number of Lease objects that one Kubernetes watch request selects individually. If more are needed, the
request watches all of holdfast's objects in the namespace.
"""


class LeaseWatch(DocumentWatch):
    """A watch on Kubernetes Lease objects, which reports their changes from a background thread.

    It has one watch request open at a time. Each new request starts with the objects' current state, so it
    catches up on changes since the previous one. It never resumes from a resource version, which the server may
    have discarded (410 Gone).
    """

    def __init__(self, api: ApiServer, path: str, report: Callable[[str, Document | None], None]) -> None:
        self._api = api
        self._path = path
        self._report = report
        self._mutex = threading.RLock()  # reentrant: a signal handler may call back into this object
        self._followed: dict[str, float | None] = {}
        """The Kubernetes Lease objects to watch, keyed by the label that identifies each. The value is the time at
        which this client unsubscribed from the object, or None while it is subscribed.
        """
        self._covers: Callable[[str], bool] = lambda label: False
        """A function that takes the label of a Kubernetes Lease object, and returns whether the open watch
        request includes that object.
        """
        self._connection: ApiConnection | None = None
        self._wake: ThreadQueue[None] = ThreadQueue()
        self._thread: threading.Thread | None = None
        self._closed = False

    def follow(self, key: str) -> None:
        with self._mutex:
            self._followed[label_of(key)] = None
            if self._covers(label_of(key)) or self._closed:
                return
            if self._thread is None:
                self._thread = threading.Thread(target=self._run, name="holdfast-watch", daemon=True)
                self._thread.start()
            self._interrupt()

    def unfollow(self, key: str) -> None:
        with self._mutex:
            if label_of(key) in self._followed:
                self._followed[label_of(key)] = monotonic()

    def close(self) -> None:
        with self._mutex:
            self._closed = True
            self._interrupt()

    def _interrupt(self) -> None:
        """Abort the open watch request to Kubernetes, so that the watching thread sends a new one."""
        self._wake.put(None)
        if self._connection is not None:
            self._connection.interrupt()

    # The following methods run in the background thread that watches the API server.

    def _run(self) -> None:
        failures = 0
        while not self._closed:
            pause_s = None if self._is_idle() else 0.0
            try:
                if pause_s is not None:
                    self._stream()
                    failures = 0
            except (HoldfastError, OSError, http.client.HTTPException) as error:
                if self._wake.is_empty():
                    # To restart or close the watch, another thread breaks the connection on purpose and puts an item in
                    # the queue `_wake`. No item is there, so this error is a real failure.
                    failures += 1
                    pause_s = min(LONGEST_PAUSE_S, 0.05 * 2**failures) * (0.5 + chance.random())
                    if isinstance(error, Throttled):
                        pause_s = max(pause_s, error.pause_s)
                    log.log(
                        30 if isinstance(error, Misuse) else 10,
                        (
                            "cannot watch Kubernetes Lease objects, so this client may be slow to notice that a lock "
                            "is free: %s"
                        ),
                        error,
                    )
            except Exception:
                log.exception(
                    "the watch on Kubernetes Lease objects failed and will restart automatically; until "
                    "then, this client may be slow to notice that a lock is free"
                )
                pause_s = LONGEST_PAUSE_S
            with contextlib.suppress(queue.Empty):
                self._wake.get(pause_s)
            while not self._wake.is_empty():
                self._wake.get(0)

    def _is_idle(self) -> bool:
        """Return whether no Kubernetes Lease objects need to be watched any more."""
        with self._mutex:
            self._covers = lambda label: False
            oldest = monotonic() - LINGER_S
            self._followed = {label: left for label, left in self._followed.items() if left is None or left > oldest}
            return not self._followed

    def _stream(self) -> None:
        """Send one watch request to the Kubernetes API server, and report each change that it streams back."""
        connection = self._api.open_stream(CONNECT_S)
        try:
            with self._mutex:
                if self._closed:
                    return
                labels = sorted(self._followed)
                is_all = len(labels) > MOST_NAMED
                selector = KEY if is_all else f"{KEY} in ({','.join(labels)})"
                self._covers = lambda label: is_all or label in labels
                self._connection = connection
            # With resourceVersion=0, Kubernetes starts the watch with its cached state of the objects. That state may
            # be slightly out of date, but all later changes follow in the stream.
            path = f"{self._path}?watch=1&resourceVersion=0&timeoutSeconds={STREAM_S}&labelSelector={quote(selector)}"
            reply = connection.start("GET", path, None, "", CONNECT_S)
            if reply.status != 200:
                if reply.status == 401:
                    self._api.access.refused()
                raise self._api.error(
                    reply.status, parsed(reply.read()), reply.headers.get("Retry-After"), is_write=False
                )
            connection.wait_for_data(STREAM_S + CONNECT_S)
            for line in reply:
                self._handle(line)
        finally:
            with self._mutex:
                self._connection = None
            self._api.close_stream(connection)

    def _handle(self, line: bytes) -> None:
        """Parse one JSON line of the Kubernetes watch stream, and report the Lease object that was
        added, modified or deleted.
        """
        event = json.loads(line)
        kind, content = event["type"], event["object"]
        if kind == "ERROR":
            raise self._api.error(content.get("code", 500), content, None, is_write=False)
        if kind in ("ADDED", "MODIFIED", "DELETED"):
            key = content["metadata"]["name"].removeprefix(PREFIX)
            self._report(key, None if kind == "DELETED" else document_in(content))
