"""Tells whether the running code is the work that acquired a lock.

A task does one piece of work. A thread may do many, such as the jobs of a pool or the requests of a server, and each of
them can leave a lock behind that is still in use elsewhere.
"""

from __future__ import annotations

import weakref
from collections.abc import Iterator, Sequence
from contextvars import ContextVar
from types import FrameType
from typing import cast

from .statements import Place, frame_at, generators, nearest

_POOL = "concurrent.futures.thread", "run"

_JOBS = {
    _POOL: "self",
    ("celery.app.trace", "trace_task"): "task_request",
    ("dramatiq.worker", "process_message"): "message",
    ("rq.job", "perform"): "self",
}
"""The module and the function that run one job, and the variable whose object marks it. WSGI has its ``environ``."""

_PASSES_CONTEXT_ON = "asgiref.sync", "thread_handler"
"""The function that runs each request of Django in several jobs of a pool, with a context that is the request's."""

_JOB_FUNCTIONS = {function for _, function in (*_JOBS, _PASSES_CONTEXT_ON)}


class Origin:
    """Where a lock was acquired: in which ``with`` statements, and by which work of its thread."""

    __slots__ = ("__weakref__", "_job", "generators", "is_marked", "places")

    def __init__(self, places: list[Place]) -> None:
        self.places = places
        self.generators: Sequence[Place] = ()
        self.is_marked = False
        self._job: weakref.ref[object] | None = None

    def mark(self) -> None:
        """Note this origin in the current context, so that it is known there and in copies that are made later."""
        self._job = _job()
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
        if self._is_in_other_generator():
            return False
        if self._job is None:
            return True
        # Some code of a job runs after the call that marks it, such as a response that uWSGI streams.
        running = _job()
        return self._job() is not None if running is None else running is self._job

    def _is_in_other_generator(self) -> bool:
        """Return whether a suspended generator has the lock, and another one asks for it that does not consume it."""
        if not self.generators or nearest([self.generators[0]]) is not None:
            return False
        asking = generators()
        return bool(asking) and asking[0] not in self.generators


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


class _Request:
    """What marks a WSGI request. It is kept in the ``environ``, since a server may use one dictionary for all."""


def _job() -> weakref.ref[object] | None:
    """Return a reference to what marks the outermost job or request that this thread is running, if there is any."""
    found: list[tuple[FrameType, str | None]] = []
    has_own_context = False
    frame: FrameType | None = frame_at(1)
    while frame is not None:
        code, caller = frame.f_code, frame.f_back
        if code.co_name in _JOB_FUNCTIONS:
            key = frame.f_globals.get("__name__", ""), code.co_name
            has_own_context = has_own_context or key == _PASSES_CONTEXT_ON
            if key in _JOBS and not (has_own_context and key == _POOL):
                found.append((frame, _JOBS[key]))
        # A server that is written in C calls the application directly, whatever that names its arguments.
        if code.co_argcount > 1 and (caller is None or "environ" in code.co_varnames):
            found.append((frame, None))
        frame = caller
    for frame, variable in reversed(found):
        job = _request_in(frame) if variable is None else frame.f_locals.get(variable)
        if job is not None:
            return weakref.ref(job)
    return None


def _request_in(frame: FrameType) -> object:
    for value in list(frame.f_locals.values()):
        if type(value) is dict and "wsgi.version" in value:
            return cast("dict[str, object]", value).setdefault("holdfast.request", _Request())
    return None
