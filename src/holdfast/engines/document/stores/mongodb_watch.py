"""Reports changes to documents in MongoDB, by one change stream for each client, or else by polling.

The server filters the stream by a fixed list of keys, so it must be restarted to watch one more.
"""

import contextlib
import threading
from collections.abc import Callable
from typing import Any, override

import pymongo
from pymongo.errors import OperationFailure, PyMongoError

from ...._util.clock import monotonic
from ...._util.contexts import BackgroundThread
from ...._util.messages import get_logger
from ...._util.shortages import NoThread
from ...._util.thread_queue import ThreadQueue
from ....errors import HoldfastError
from ....model import NEVER_S
from ..store import Document, DocumentWatch
from ..tracers import call_without_new_trace

log = get_logger("holdfast.mongodb")

AWAIT_MS = 5_000
"""How long the server waits for a change before it replies that there is none."""

POLL_S = 0.25
"""The seconds between two polls, and the pause after an error."""

REFUSED_S = 30.0
"""For how long a client polls after MongoDB has refused a stream for another reason than `NO_STREAMS`."""

LEAST_POOL = 4
"""A stream occupies a connection, so a client with a smaller ``maxPoolSize`` polls."""

READ_S = 5.0
"""How long one request may take."""

NO_STREAMS = (59, 115, 136, 303, 40324, 40573)
"""The codes of a server that lacks change streams, has them switched off, or is not part of a replica set."""


class MongoWatch(DocumentWatch):
    """A watch with a thread of its own. ``documents`` returns the collection, or raises if the backend is closed."""

    def __init__(self, documents: Callable[[], Any], report: Callable[[str, Document | None], None]) -> None:
        self._documents = documents
        self._report = report
        self._followed: set[str] = set()
        self._cursor_id = 0
        """The id of the open stream, or 0."""
        self._interrupted_id = 0
        self._polls_until = -NEVER_S
        self._has_warned = False
        self._wake: ThreadQueue[None] = ThreadQueue()
        self._thread: threading.Thread | None = None
        self._is_closed = False

    @override
    def follow(self, key: str) -> None:
        self._followed.add(key)
        if self._thread is None:
            self._thread = BackgroundThread(target=self._run, name="holdfast-mongodb", daemon=True)
            try:
                self._thread.start()
            except NoThread:  # the queue is still polled, and the next call tries again
                self._thread = None
        self._wake.put(None)
        if (cursor_id := self._cursor_id) not in (0, self._interrupted_id):  # the next stream has all keys
            self._interrupted_id = cursor_id
            with contextlib.suppress(NoThread):
                BackgroundThread(target=self._interrupt, args=(cursor_id,), daemon=True).start()

    @override
    def unfollow(self, key: str) -> None:
        self._followed.discard(key)

    @override
    def close(self) -> None:
        self._is_closed = True
        self._wake.put(None)

    def _interrupt(self, cursor_id: int) -> None:
        with contextlib.suppress(PyMongoError, HoldfastError), pymongo.timeout(READ_S):
            documents = self._documents()
            call_without_new_trace(
                lambda: documents.database.command("killCursors", documents.name, cursors=[cursor_id])
            )

    def _run(self) -> None:
        versions: dict[str, Any] = {}
        while not self._is_closed:
            if not (keys := set(self._followed)):
                self._wake.get()
                continue
            try:
                documents = self._documents()
                most = documents.database.client.options.pool_options.max_pool_size
                if monotonic() < self._polls_until or (most or LEAST_POOL) < LEAST_POOL:
                    versions = self._read(documents, keys, versions)
                else:
                    versions = {}
                    self._listen(documents, keys)
            except (PyMongoError, HoldfastError) as error:
                log.debug("cannot watch MongoDB, and will try again: %s", error)
            if self._followed <= keys:
                self._wake.wait(POLL_S)

    def _listen(self, documents: Any, keys: set[str]) -> None:
        """Report the documents with these keys, and then their changes, until the stream ends or lacks a key."""
        # By itself a stream starts after the last write, which a read does not show until a majority has it.
        with documents.database.client.start_session() as session:
            self._read(documents, keys, {}, session)
            start = {"startAtOperationTime": session.operation_time} if session.operation_time else {}
        changes: list[Any] = [{"$changeStream": start}, {"$match": {"documentKey._id": {"$in": sorted(keys)}}}]
        try:
            stream = call_without_new_trace(lambda: documents.aggregate(changes, maxAwaitTimeMS=AWAIT_MS))
        except OperationFailure as error:
            lacks = error.code in NO_STREAMS
            self._polls_until = NEVER_S if lacks else monotonic() + REFUSED_S
            (log.info if lacks or self._has_warned else log.warning)(
                "polling every %g s, because MongoDB refuses a change stream, which takes a replica set and the "
                "privilege changeStream: %.80s", POLL_S, error,
            )  # fmt: skip
            self._has_warned = True
            return
        try:
            self._cursor_id = stream.cursor_id
            while stream.alive and self._followed and self._followed <= keys and not self._is_closed:
                if (change := call_without_new_trace(stream.try_next)) and "documentKey" in change:
                    self._report(change["documentKey"]["_id"], _document(change))
        finally:
            self._cursor_id = 0
            call_without_new_trace(stream.close)

    def _read(self, documents: Any, keys: set[str], versions: dict[str, Any], session: Any = None) -> dict[str, Any]:
        """Report the documents whose versions are not those in ``versions``, and return all their versions."""
        with pymongo.timeout(READ_S):
            cursor = documents.find({"_id": {"$in": sorted(keys)}}, session=session)
            rows = call_without_new_trace(lambda: list(cursor))
            found = {row["_id"]: row for row in rows}
        now = {key: found[key]["version"] if key in found else None for key in keys}
        for key, version in now.items():
            if versions.get(key, "") != version:
                self._report(key, None if version is None else Document(found[key]["text"], version))
        return now


def _document(change: dict[str, Any]) -> Document | None:
    """Return the document in an event, or None if it was deleted."""
    fields = change.get("fullDocument") or change.get("updateDescription", {}).get("updatedFields", {})
    return Document(fields["text"], fields["version"]) if "text" in fields else None
