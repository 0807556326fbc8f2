"""Reports the changes of a client's Leases, by a single watch request."""

import http.client
import logging
import re
import threading
from collections.abc import Callable
from typing import override
from urllib.parse import quote

from ....._util.chance import chance
from ....._util.clock import monotonic
from ....._util.contexts import BackgroundThread
from ....._util.messages import get_logger
from ....._util.pauses import AROUND, GrowingPause
from ....._util.shortages import NoThread
from ....._util.thread_queue import ThreadQueue
from .....errors import HoldfastError, Misuse, Unavailable
from ...store import Document, DocumentWatch, Throttled
from ..http_client import HttpConnection, HttpReply
from .api import ApiServer, fields, is_lease
from .lease import KEY, document_in, label_of

log = get_logger("holdfast.kubernetes")

CONNECT_S = 10.0
"""The timeout for connecting, and again for the start of the response."""

STREAM_S = 240
"""How long one watch request stays open. The next one leaves out the Leases that are no longer needed."""

LINGER_S = 60.0
"""How long a Lease is still watched after `unfollow`, since the client may soon need it again."""

LONGEST_PAUSE_S = 10.0
"""The longest pause between two watch requests that fail, or that end sooner than this."""

RETRY_PAUSE = GrowingPause(0.05, LONGEST_PAUSE_S, jitter=AROUND)

MOST_NAMED = 100
"""For more Leases than this, a request watches all of holdfast's in the namespace."""

SLOW = "cannot watch Kubernetes Lease objects, so this client may be slow to notice that a lock is free: %s"

_MODIFIED = re.compile(rb'{"type":"MODIFIED","object":{[^{]*"metadata":{"name":"[^"]*"')
"""The start of an event that the next one with the same start outdates."""


class LeaseWatch(DocumentWatch):
    """A watch on Leases, with a thread of its own. It reports them by their names.

    Each request starts with the current state of the Leases. It never resumes from a resource version, which the
    server may have discarded (410 Gone).
    """

    def __init__(self, api: ApiServer, path: str, report: Callable[[str, Document | None], None]) -> None:
        self._api = api
        self._path = path
        self._report = report
        self._mutex = threading.RLock()  # reentrant: a signal handler may call back into this object
        self._followed: dict[str, float | None] = {}
        """For the label of each watched Lease, the time of `unfollow`, or None."""
        self._rests_until: dict[str, float] = {}
        """For each followed label, from when its changes matter again."""
        self._rest_ends: ThreadQueue[None] = ThreadQueue()
        self._covers: Callable[[str], bool] = lambda label: False
        """Whether the open request includes a label."""
        self._connection: HttpConnection | None = None
        self._wake: ThreadQueue[None] = ThreadQueue()
        self._thread: threading.Thread | None = None
        self._closed = False

    @override
    def follow(self, key: str) -> None:
        label = label_of(key)
        with self._mutex:
            self._followed[label] = None
            self._rests_until[label] = 0.0
            if self._rest_ends.is_empty():  # nobody empties it while no request succeeds
                self._rest_ends.put(None)
            if self._covers(label) or self._closed:
                return
            if self._thread is None:
                self._thread = BackgroundThread(target=self._run, name="holdfast-watch", daemon=True)
                try:
                    self._thread.start()
                except NoThread:  # the queue is still polled, and the next call tries again
                    self._thread = None
                    return
            self._interrupt()

    @override
    def unfollow(self, key: str) -> None:
        with self._mutex:
            if label_of(key) in self._followed:
                self._followed[label_of(key)] = monotonic()
                self._rests_until.pop(label_of(key), None)

    @override
    def rest(self, key: str, rest_s: float) -> None:
        with self._mutex:
            if label_of(key) in self._rests_until:
                self._rests_until[label_of(key)] = monotonic() + rest_s

    @override
    def close(self) -> None:
        with self._mutex:
            self._closed = True
            self._interrupt()

    def _interrupt(self) -> None:
        """Abort the open request, so that the thread sends a new one."""
        self._wake.put(None)
        if self._connection is not None:
            self._connection.interrupt()

    def _run(self) -> None:
        failures = 0
        while not self._closed:
            is_idle = self._is_idle()
            pause_s = None if is_idle else 0.0  # None sleeps until `follow` or `close`
            began = monotonic()
            try:
                if not is_idle:
                    self._stream()
                    if monotonic() - began < LONGEST_PAUSE_S:
                        raise Unavailable("the reply ended early")
            except (HoldfastError, OSError, http.client.HTTPException) as error:
                if self._wake.is_empty():  # else `_interrupt` has broken the connection
                    failures += 1
                    pause_s = RETRY_PAUSE.jittered_s(failures, chance.random())
                    if isinstance(error, Throttled):
                        pause_s = max(pause_s, error.pause_s)
                    log.log(logging.WARNING if isinstance(error, Misuse) else logging.DEBUG, SLOW, error)
            except Exception as error:
                log.exception(SLOW, error)
                pause_s = LONGEST_PAUSE_S
            if monotonic() - began > 3 * CONNECT_S:
                failures = 0
            _sleep(self._wake, pause_s)

    def _is_idle(self) -> bool:
        """Note that no request is open, and forget the Leases that have lingered. Return whether none is left."""
        with self._mutex:
            self._covers = lambda label: False
            oldest = monotonic() - LINGER_S
            self._followed = {
                label: unfollowed_at
                for label, unfollowed_at in self._followed.items()
                if unfollowed_at is None or unfollowed_at > oldest
            }
            return not self._followed

    def _stream(self) -> None:
        """Send one watch request, and report each change until the response ends."""
        with self._api.stream(CONNECT_S) as connection:
            try:
                with self._mutex:
                    if self._closed:
                        return
                    labels = sorted(self._followed)
                    is_all = len(labels) > MOST_NAMED
                    selector = quote(KEY if is_all else f"{KEY} in ({','.join(labels)})")
                    self._covers = lambda label: is_all or label in labels
                    self._connection = connection
                # With resourceVersion=0 the watch starts with the server's cache, which may be a little behind.
                path = f"{self._path}?watch=1&resourceVersion=0&timeoutSeconds={STREAM_S}&labelSelector={selector}"
                response = connection.start("GET", path, None, "", CONNECT_S)
                if response.status != 200:
                    if response.status == 401:
                        self._api.access.refused()
                    raise self._api.error(self._api.finish(connection, response, "wait"), is_write=False)
                connection.wait_for_data(STREAM_S + CONNECT_S)
                # While more events are waiting to be read, only the last change of each Lease is kept and parsed.
                latest: dict[bytes, bytes] = {}
                for line in response:
                    start = found[0] if (found := _MODIFIED.match(line)) else line
                    latest.pop(start, None)  # the events stay in their order
                    latest[start] = line
                    if not connection.has_backlog(response):
                        for event in latest.values():
                            self._handle(HttpReply(200, response.headers, event))
                        latest.clear()
                        self._rest()
            finally:
                with self._mutex:
                    self._connection = None

    def _rest(self) -> None:
        """Let events pile up while none matters. Reading many at once costs far less than waking up for each."""
        with self._mutex:
            rest_s = min(self._rests_until.values(), default=0.0) - monotonic()
        _sleep(self._rest_ends, rest_s)

    def _handle(self, line: HttpReply) -> None:
        event = fields(line.json)
        kind = event.get("type")
        lease = fields(event.get("object"))
        if kind not in ("ADDED", "MODIFIED", "DELETED") or not is_lease(lease):
            raise Unavailable(f"{self._api} ended the watch: {lease.get('message') or line.excerpt}")
        self._report(lease["metadata"]["name"], None if kind == "DELETED" else document_in(lease))


def _sleep(wake: ThreadQueue[None], timeout_s: float | None) -> None:
    """Sleep until ``wake`` has an item, and leave it empty."""
    wake.wait(timeout_s)
    while not wake.is_empty():
        wake.get()
