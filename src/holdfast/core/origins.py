"""Tells whether the running code is the work that acquired a lock.

A task does one piece of work. A thread may do many, such as the jobs of a pool or the requests of a server, and each of
them can leave a lock behind that is still in use elsewhere.
"""

from __future__ import annotations

import weakref
from collections.abc import Iterator
from contextvars import ContextVar
from types import FrameType

from .statements import Place, frame_at, nearest

_POOL = "concurrent.futures.thread"

_PASSES_CONTEXT_ON = "asgiref.sync"
"""The module that runs each request of Django in several jobs of a pool, with a context that is the request's."""


class Origin:
    """Where a lock was acquired: in which ``with`` statements, and by which work of its thread."""

    __slots__ = ("__weakref__", "_job", "is_marked", "places")

    def __init__(self, places: list[Place]) -> None:
        self.places = places
        self.is_marked = False
        self._job: weakref.ref[object] | None = None

    def mark(self, in_pool: bool) -> None:
        """Note this origin in the current context, so that it is known there and in copies that are made later."""
        self._job = _job() if in_pool else None
        self.is_marked = True
        last = _last_mark.get()
        while last is not None and last.origin() is None:
            last = last.before
        if last is not None and not last.room:
            alive, last = list(_origins(last)), None
            for origin in alive:
                last = _Mark(origin, last, len(alive) + _ROOM)
        _last_mark.set(_Mark(self, last, _ROOM if last is None else last.room - 1))

    def encloses_caller(self) -> bool:
        """Return whether the running code is inside the ``with`` block that holds the lock."""
        return nearest(self.places) is not None

    def is_callers(self) -> bool:
        """Return whether the running code, which is in the thread that acquired the lock, does the same work."""
        if self.encloses_caller():
            return True
        if not self.is_marked or self not in _origins(_last_mark.get()):
            return False
        return self._job is None or self._job is _job()


_ROOM = 16


class _Mark:
    """A link in a context's list of origins. After ``room`` more links, those of ended acquisitions are taken out."""

    __slots__ = ("before", "origin", "room")

    def __init__(self, origin: Origin, before: _Mark | None, room: int) -> None:
        self.origin = weakref.ref(origin)
        self.before = before
        self.room = room


_last_mark: ContextVar[_Mark | None] = ContextVar("holdfast", default=None)


def _origins(mark: _Mark | None) -> Iterator[Origin]:
    while mark is not None:
        if (origin := mark.origin()) is not None:
            yield origin
        mark = mark.before


def _pool_frames() -> Iterator[FrameType]:
    frame: FrameType | None = frame_at(1)
    while frame is not None:
        if frame.f_globals.get("__name__") in (_POOL, _PASSES_CONTEXT_ON):
            yield frame
        frame = frame.f_back


def is_in_pool() -> bool:
    """Return whether the running thread belongs to a `ThreadPoolExecutor`, whose jobs share one context."""
    return any(frame.f_globals["__name__"] == _POOL for frame in _pool_frames())


def _job() -> weakref.ref[object] | None:
    """Return a reference to the job that this thread of a pool is running, or None if its context tells it apart."""
    job = None
    for frame in _pool_frames():
        if frame.f_globals["__name__"] == _PASSES_CONTEXT_ON:
            return None
        if frame.f_code.co_qualname == "_WorkItem.run":
            job = weakref.ref(frame.f_locals["self"])
    return job
