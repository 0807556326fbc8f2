"""Reports changes to documents in a MongoDB collection, using one change stream per client.

The server filters the stream by a fixed list of documents. So the stream must be restarted to watch one more document.

Change streams need a replica set. On a standalone server, the documents are polled instead.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable
from typing import Any

import pymongo
from pymongo.errors import OperationFailure, PyMongoError

from ....errors import HoldfastError
from ....messages import get_logger
from ....thread_queue import ThreadQueue
from ..store import Document, DocumentWatch

log = get_logger("holdfast.mongodb")

AWAIT_MS = 5_000
"""How long the server waits for a change before it replies that there is none."""

POLL_S = 0.25
"""The seconds between two polls of a MongoDB server that has no change streams. It is also the pause
before a retry after an error.
"""

READ_S = 5.0
"""How long one request may take."""

NO_STREAMS = (59, 115, 136, 303, 40324, 40573)
"""The MongoDB error codes which mean that change streams are unavailable. The server does not support them, has them
switched off, or is not part of a replica set.
"""


class MongoWatch(DocumentWatch):
    """A watch that reports changes to documents in a MongoDB collection, from a background thread."""

    # `documents` is a function that returns the MongoDB collection. It raises an error if the store's
    # connections have been closed.

    def __init__(self, documents: Callable[[], Any], report: Callable[[str, Document | None], None]) -> None:
        self._documents = documents
        self._report = report
        self._followed: set[str] = set()
        self._covered: set[str] = set()
        """The keys of the documents that the open MongoDB change stream watches."""
        self._cursor_id = 0
        """The server-side cursor id of the open MongoDB change stream."""
        self._has_streams = True
        self._wake: ThreadQueue[None] = ThreadQueue()
        self._thread: threading.Thread | None = None
        self._is_closed = False

    def follow(self, key: str) -> None:
        self._followed.add(key)
        if self._thread is None:
            self._thread = threading.Thread(target=self._run, name="holdfast-mongodb", daemon=True)
            self._thread.start()
        self._wake.put(None)
        if self._cursor_id:
            threading.Thread(target=self._interrupt, args=(self._cursor_id,), daemon=True).start()

    def unfollow(self, key: str) -> None:
        self._followed.discard(key)

    def close(self) -> None:
        self._is_closed = True
        self._wake.put(None)

    def _interrupt(self, cursor_id: int) -> None:
        with contextlib.suppress(PyMongoError, HoldfastError), pymongo.timeout(READ_S):
            documents = self._documents()
            documents.database.command("killCursors", documents.name, cursors=[cursor_id])

    def _run(self) -> None:
        while not self._is_closed:
            try:
                if not self._followed:
                    self._wake.get()
                elif self._has_streams:
                    self._listen(self._documents())
                else:
                    self._poll(self._documents())
            except (PyMongoError, HoldfastError) as error:
                if isinstance(error, OperationFailure) and error.code in NO_STREAMS:
                    log.info("polling for changes every %g s, because this MongoDB has no change streams", POLL_S)
                    self._has_streams = False
                elif self._followed <= self._covered:
                    log.debug("the MongoDB change stream broke, and will be opened again: %s", error)
                    self._pause()

    def _pause(self) -> None:
        with contextlib.suppress(Exception):
            self._wake.get(POLL_S)

    def _listen(self, documents: Any) -> None:
        """Open a MongoDB change stream on the collection ``documents``. Report the current state of each watched
        document, and then every change to it.
        """
        keys = set(self._followed)
        # By itself a stream starts after the last write, which a read does not show until a majority has it.
        with documents.database.client.start_session() as session:
            self._read(documents, keys, {}, session)
            start = {"startAtOperationTime": session.operation_time} if session.operation_time else {}
        changes: list[Any] = [{"$changeStream": start}, {"$match": {"documentKey._id": {"$in": sorted(keys)}}}]
        with documents.aggregate(changes, maxAwaitTimeMS=AWAIT_MS) as stream:
            self._covered, self._cursor_id = keys, stream.cursor_id
            try:
                while stream.alive and self._followed and self._followed <= keys and not self._is_closed:
                    if (change := stream.try_next()) is not None:
                        self._report(change["documentKey"]["_id"], _document(change))
            finally:
                self._cursor_id = 0

    def _poll(self, documents: Any) -> None:
        """Poll the MongoDB collection ``documents``, and report changes to the watched documents. This is the fallback
        for servers without change streams.
        """
        versions: dict[str, Any] = {}
        while self._followed and not self._is_closed:
            self._read(documents, set(self._followed), versions)
            self._pause()

    def _read(self, documents: Any, keys: set[str], versions: dict[str, Any], session: Any = None) -> None:
        """Read the documents with these ``keys`` from MongoDB, and pass each changed one to this
        watch's ``report`` callback.

        ``versions`` maps each key to the version that was last reported. This method updates it.
        """
        with pymongo.timeout(READ_S):
            found = {one["_id"]: one for one in documents.find({"_id": {"$in": sorted(keys)}}, session=session)}
        for key in keys:
            one = found.get(key)
            version = None if one is None else one["version"]
            if versions.get(key, "") != version:
                versions[key] = version
                self._report(key, None if one is None else Document(one["text"], version))


def _document(change: dict[str, Any]) -> Document | None:
    """Return the new content of a document from a MongoDB change stream event, or None if the document was deleted."""
    fields = change.get("fullDocument") or change.get("updateDescription", {}).get("updatedFields", {})
    return Document(fields["text"], fields["version"]) if "text" in fields else None
