"""All that holdfast learns from call stacks. A plain lock that is free never comes here.

Hosts run many jobs in one thread, and most do not mark them with `holdfast.work`. What is inferred here only keeps a
caller out, refuses it, or tells a holder. `Origin.encloses_caller` and `was_called` infer nothing: they compare frames.
"""

from __future__ import annotations

import contextlib
import gc
import os
import sys
import threading
import weakref
from collections.abc import Callable, Iterator
from inspect import CO_ASYNC_GENERATOR, CO_GENERATOR, getattr_static
from itertools import filterfalse
from types import AsyncGeneratorType, CodeType, FrameType, GeneratorType
from typing import Any, cast

from .._util.modules import imported
from .._util.thread_queue import is_background

_GENERATOR = CO_GENERATOR | CO_ASYNC_GENERATOR

_LOOPS = ("concurrent.futures.thread", "dramatiq.worker")
"""The modules whose outermost function is a thread's loop, which makes one call in that module for each job."""

_Place = tuple[int, CodeType]
"""A frame's id and code. The frame itself would keep its variables alive, and so a generator that holds a lock."""


class Origin:
    """Where a reentrant lock was acquired, by a ``with`` statement if ``is_statement``."""

    __slots__ = ("_generators", "_job", "frame")

    def __init__(self, *, is_statement: bool) -> None:
        frames = _frames()
        frame = next(filterfalse(_is_ours, frames), None) if is_statement else None
        self.frame = None if frame is None or _module(frame) == "contextlib" else frame
        """That of the ``with`` statement."""
        self._job = _job(frames)
        # A fixture of pytest is like a block around its test.
        is_fixture = "pytest" in sys.modules and os.environ.get("PYTEST_CURRENT_TEST", "").endswith("(setup)")
        self._generators = _generators(frames) if self.frame is not None and not is_fixture else []

    @property
    def may_move(self) -> bool:
        """Whether the block is in a generator, which any thread or task may resume."""
        return self.frame is not None and bool(self.frame.f_code.co_flags & _GENERATOR)

    def encloses_caller(self) -> bool:
        frame: FrameType | None = sys._getframe(1)  # pyright: ignore[reportPrivateUsage]
        while frame is not None and frame is not self.frame:
            frame = frame.f_back
        return frame is not None

    def seems_other_work(self) -> bool:
        """Return whether the caller, which is in the same thread, runs another job, or another generator."""
        frames = _frames()
        if self._generators and self._generators[0] not in map(_place, frames):
            asking = _generators(frames)
            if asking and asking[0] not in self._generators:  # the generators that consume it are the same work
                return True
        if self._job is None:
            return False
        # Some code of a job runs after the call that marks it, such as a response that uWSGI streams.
        running = _job(frames)
        return self._job() is None if running is None else running is not self._job


def is_in_job() -> bool:
    return _job(_frames()) is not None


def is_suspended(exit_call: object) -> bool:
    """Return whether the block that ``exit_call`` will end is in a generator that stands still. This is slow."""
    return any(map(_stands_still, gc.get_referrers(exit_call)))


def _stands_still(one: Any) -> bool:
    kind = cast(object, type(one))
    if kind is AsyncGeneratorType and not one.ag_running:
        # That of an asynccontextmanager is a block around its caller. asyncio itself finishes one that was dropped.
        users = gc.get_referrers(one)
        fields: list[Any] = [user if type(user) is dict else getattr(user, "__dict__", {}) for user in users]
        return not any(its.get("gen") is one for its in fields)
    return kind is GeneratorType and not one.gi_running


def was_called(function: Callable[..., Any], argument: object) -> bool:
    """Return whether an exception has come out of a call with this argument: its traceback has the call's frame."""
    return any(type(one) is FrameType and one.f_code is function.__code__ for one in gc.get_referrers(argument))


def is_only_thread() -> bool:
    """Return whether the program has no thread or greenlet but the main thread, which is the one that runs."""
    main = threading.main_thread()
    if threading.current_thread() is not main or "greenlet" in sys.modules:
        return False
    own = {one.ident for one in threading.enumerate() if one is main or is_background(one)}
    return own.issuperset(sys._current_frames())  # pyright: ignore[reportPrivateUsage]


def named_by(threads: set[threading.Thread]) -> Iterator[Any]:
    """Yield the objects that the running functions of ``threads`` name: as variables, or as attributes of ``self``."""
    frames = sys._current_frames()  # pyright: ignore[reportPrivateUsage]
    for thread in threads:
        frame = None if is_background(thread) else frames.get(thread.ident or 0)
        while frame is not None:
            values: list[Any] = []
            with contextlib.suppress(Exception):  # the thread goes on running, and its objects may be of any kind
                variables = dict(frame.f_locals)
                values += variables.values()
                values += map(frame.f_globals.get, frame.f_code.co_names)
                values += [getattr_static(variables["self"], name, None) for name in frame.f_code.co_names]
            yield from values
            frame = frame.f_back


def _frames() -> list[FrameType]:
    """Return the frames of the running thread outside the caller, whose own would refer to itself through the list."""
    found: list[FrameType] = []
    frame = sys._getframe(1).f_back  # pyright: ignore[reportPrivateUsage]
    while frame is not None:
        found.append(frame)
        frame = frame.f_back
    return found


def _place(frame: FrameType) -> _Place:
    return id(frame), frame.f_code


def _module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def _is_ours(frame: FrameType) -> bool:
    """Return whether a frame acquires a lock for its caller. That of a decorated function has the block itself."""
    return _module(frame).startswith("holdfast.") and frame.f_code.co_name != "locked"


def _generators(frames: list[FrameType]) -> list[_Place]:
    """Return the generator that asks for a lock, and then those that it runs in. Return none if a function asks."""
    found: list[_Place] = []
    is_asker_known = False
    for frame in frames:
        code = frame.f_code
        if code.co_flags & _GENERATOR and code.co_name != "<genexpr>":
            found.append(_place(frame))
        elif is_asker_known:
            continue
        elif _is_ours(frame) or _module(frame) == "contextlib" or code.co_name in ("__enter__", "__aenter__"):
            found.clear()  # a context manager asks for the code that enters it
        elif not (is_asker_known := bool(found)):
            break
    return found


class _Job:
    """What marks a job or a request. It is kept where it ends with that, since hosts reuse their objects."""


def _job(frames: list[FrameType]) -> weakref.ref[Any] | None:
    """Return a reference to what marks the outermost job or request that this thread is running, if there is any."""
    inwards = frames[::-1]
    modules = [frame.f_globals.get("__name__") for frame in inwards] + [""]
    # asgiref runs one request of Django in several jobs of a pool, with a context that is the request's.
    loops = _LOOPS[1:] if "asgiref.sync" in modules else _LOOPS
    for at, frame in enumerate(inwards):
        if modules[at] in loops and modules[at + 1] == modules[at]:
            return weakref.ref(inwards[at + 1].f_locals.setdefault("holdfast.job", _Job()))
        # A server that is written in C calls the application directly, whatever that names its arguments.
        if frame.f_code.co_argcount > 1 and (at == 0 or "environ" in frame.f_code.co_varnames):
            for value in list[Any](frame.f_locals.values()):
                if isinstance(value, dict) and "wsgi.version" in value:
                    return weakref.ref(cast("dict[str, object]", value).setdefault("holdfast.request", _Job()))
    celery, rq = imported("celery"), imported("rq")
    task = celery and celery.current_task and celery.current_app.current_worker_task
    job = task.request if task else rq and rq.get_current_job()
    return None if job is None else weakref.ref(job)
