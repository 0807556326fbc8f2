"""Tells threads and tasks apart."""

import sys
import threading
import weakref
from collections.abc import Callable
from typing import Any

from .modules import imported


class PerThread[T]:
    """One value for each thread. Unlike `threading.local`, it heeds a later patch by gevent or eventlet."""

    def __init__(self, make: Callable[[], T]) -> None:
        self._make = make
        self._first = threading.local()
        self._patched: dict[type, threading.local] = {}  # `setdefault` lets racing threads agree on one

    def get(self) -> T:
        local = self._first if type(self._first) is threading.local else self._local_after_patch()
        try:
            value: T = local.value
        except AttributeError:
            value = local.value = self._make()
        return value

    def _local_after_patch(self) -> threading.local:
        greenlet = imported("greenlet")
        # A thread's main greenlet keeps the thread's value, since it may hold locks from before the patch.
        if greenlet is None or greenlet.getcurrent().parent is None:
            return self._first
        return self._patched.get(threading.local) or self._patched.setdefault(threading.local, threading.local())


class ThreadOrTask:
    """One thread or task. ``life`` lasts as long as it runs, or is a task that knows when it has ended."""

    __slots__ = ("_life", "executor_calls", "has_tasks", "ident", "thread")

    def __init__(self, life: object, thread: ThreadOrTask | None = None) -> None:
        self._life = weakref.ref(life)
        self.ident = threading.get_ident()
        self.thread = thread or self
        """The thread in which this one runs."""
        self.has_tasks = False
        """Whether this is a thread in which a task has used holdfast."""
        self.executor_calls: dict[Any, Any] = {}
        """The running calls that the module of this name has noted for a task, by their executors' futures."""
        if thread is not None:
            thread.has_tasks = True

    def has_ended(self) -> bool:
        life: Any = self._life()
        if life is None:
            return True
        if type(life) is _Life:  # a thread, whose local values are dropped when it ends
            return False
        if hasattr(life, "done"):  # asyncio
            return bool(life.done())
        return getattr(getattr(life, "coro", None), "cr_frame", True) is None  # trio

    def asyncio_task(self) -> Any:
        """Return the task of asyncio that this stands for, or None."""
        life = self._life()
        return life if hasattr(life, "get_coro") else None

    def is_trio_task(self) -> bool:
        return hasattr(self._life(), "coro")

    def is_on_closed_loop(self) -> bool:
        """Return whether this is a task of a closed asyncio loop. Such a task never goes on, even if it is not done."""
        life: Any = self._life()
        return hasattr(life, "get_loop") and bool(life.get_loop().is_closed())


class _Life:
    """An object that only a thread's local values refer to."""

    def __init__(self) -> None:
        self.thread_or_task = ThreadOrTask(self)


_lives = PerThread(_Life)
_of_tasks: weakref.WeakKeyDictionary[Any, ThreadOrTask] = weakref.WeakKeyDictionary()


def running() -> ThreadOrTask:
    """Return the running task, or else the running thread."""
    thread = _lives.get().thread_or_task
    # A library that nobody has imported runs no task, and a blocking program should not pay for its import.
    try:
        if (asyncio := sys.modules.get("asyncio")) and (loop := asyncio._get_running_loop()):
            task = asyncio.current_task(loop)
        else:
            task = sys.modules["trio"].lowlevel.current_task() if "trio" in sys.modules else None
    except RuntimeError, AttributeError:  # it runs nothing here, or is still being imported
        task = None
    if task is None:
        return thread
    return _of_tasks.get(task) or _of_tasks.setdefault(task, ThreadOrTask(task, thread))


def running_asyncio_task() -> Any:
    """Return the running task of asyncio, or None."""
    asyncio = imported("asyncio")
    loop = asyncio and asyncio._get_running_loop()
    return asyncio.current_task(loop) if loop else None
