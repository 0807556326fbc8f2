"""Tells apart the jobs and requests that a host runs in one thread, one after the other."""

import weakref
from types import FrameType
from typing import Any, cast

from .modules import imported

_LOOPS = ("concurrent.futures.thread", "dramatiq.worker")
"""The modules whose outermost function is a thread's loop, which makes one call in that module for each job."""


class _HostsJob:
    """What stands for a job or a request. It is kept where it ends with that, since hosts reuse their objects."""


def running_job(frames: list[FrameType]) -> weakref.ref[Any] | None:
    """Return a reference to what stands for the outermost job or request that this thread is running, if any."""
    inwards = frames[::-1]
    modules = [frame.f_globals.get("__name__") for frame in inwards] + [""]
    # asgiref runs one request of Django in several jobs of a pool, with a context that is the request's.
    loops = _LOOPS[1:] if "asgiref.sync" in modules else _LOOPS
    for depth, frame in enumerate(inwards):
        calls_job = modules[depth] in loops and modules[depth + 1] == modules[depth]
        if calls_job:
            return weakref.ref(inwards[depth + 1].f_locals.setdefault("holdfast.job", _HostsJob()))
        # A server that is written in C calls the application directly, whatever that names its arguments.
        may_be_wsgi = frame.f_code.co_argcount > 1 and (depth == 0 or "environ" in frame.f_code.co_varnames)
        if may_be_wsgi and (environ := _wsgi_environ(frame)) is not None:
            return weakref.ref(environ.setdefault("holdfast.request", _HostsJob()))
    job = _job_of_task_queue()
    return None if job is None else weakref.ref(job)


def _wsgi_environ(frame: FrameType) -> dict[str, object] | None:
    for value in list[Any](frame.f_locals.values()):
        if isinstance(value, dict) and "wsgi.version" in value:
            return cast("dict[str, object]", value)
    return None


def _job_of_task_queue() -> object:
    """Return the request that Celery is running in this thread, or else the job of RQ, or None."""
    celery = imported("celery")
    if task := celery and celery.current_task and celery.current_app.current_worker_task:
        return task.request
    rq = imported("rq")
    return rq and rq.get_current_job()
