"""A backend in the memory of this process: the shortest complete example of a backend, and the one that tests use."""

import itertools
import threading
from collections.abc import Callable, Sequence
from typing import Any, override

from ...._util.clock import monotonic, wall
from ...._util.contexts import BackgroundThread
from ...._util.thread_queue import ThreadQueue
from ..store import Document, DocumentStore, DocumentWatch


class MemoryStore(DocumentStore):
    """A backend in memory. ``tells_time``, ``waits`` and ``watches`` switch its optional methods on or off."""

    name = "memory-store"
    is_reentrant = True
    scope = "process"

    def __init__(self, *, tells_time: bool = True, waits: bool = True, watches: bool = False) -> None:
        self.waits = waits
        self._watches: list[_MemoryWatch] | None = [] if watches else None
        self._tells_time = tells_time
        self._documents: dict[str, Document] = {}
        self._versions = itertools.count(1)
        self._changed = threading.Condition()  # reentrant, because a signal handler may call any method

    @override
    def read(self, key: str, timeout_s: float) -> Document | None:
        return self._documents.get(key)

    @override
    def write(self, key: str, text: str, version: Any, timeout_s: float) -> Any:
        with self._changed:
            if self._version(key) != version:
                return None
            new = next(self._versions)
            self._documents[key] = Document(text, new)
            self._notify(key)
            return new

    @override
    def delete(self, key: str, version: Any, timeout_s: float) -> bool:
        with self._changed:
            if key not in self._documents or self._version(key) != version:
                return False
            del self._documents[key]
            self._notify(key)
            return True

    @override
    def list(self, prefix: str, after: str, timeout_s: float) -> Sequence[str]:
        return sorted(key for key in list(self._documents) if key.startswith(prefix) and key > after)[:1000]

    @override
    def time(self, timeout_s: float) -> float | None:
        return wall() if self._tells_time else None

    @override
    def wait(self, key: str, version: Any, timeout_s: float) -> Document | None:
        until = monotonic() + timeout_s
        with self._changed:
            while self._version(key) == version and (left_s := until - monotonic()) > 0:
                self._changed.wait(left_s)
            return self._documents.get(key)

    def _notify(self, key: str) -> None:
        self._changed.notify_all()
        for watch in self._watches or ():
            if key in watch.followed:
                watch.changes.put(key)

    @override
    def watch(self, report: Callable[[str, Document | None], None]) -> DocumentWatch | None:
        if self._watches is None:
            return None
        watch = _MemoryWatch(self._documents, report)
        self._watches.append(watch)
        return watch

    def _version(self, key: str) -> Any:
        document = self._documents.get(key)
        return None if document is None else document.version


class _MemoryWatch(DocumentWatch):
    """A thread that reports the document of each key in ``changes``, until it finds None there."""

    def __init__(self, documents: dict[str, Document], report: Callable[[str, Document | None], None]) -> None:
        self.changes: ThreadQueue[str | None] = ThreadQueue()
        self._documents = documents
        self._report = report
        self.followed: set[str] = set()
        BackgroundThread(target=self._run, name="holdfast-watch", daemon=True).start()

    def _run(self) -> None:
        while (key := self.changes.get()) is not None:
            self._report(key, self._documents.get(key))

    @override
    def follow(self, key: str) -> None:
        self.followed.add(key)
        self.changes.put(key)

    @override
    def unfollow(self, key: str) -> None:
        self.followed.discard(key)

    @override
    def close(self) -> None:
        self.followed.clear()
        self.changes.put(None)
