"""Recognises a uWSGI master that runs no fork hooks, and lets holdfast's threads sleep safely in it.

Python keeps a list of the threads that wait for a lock, with each entry on that thread's stack. Only its fork hooks
empty the list. Without them, a worker's new thread reuses such a stack, and a later release of some lock crashes.
"""

from __future__ import annotations

import contextlib
import os
import select
import sys
import threading
import weakref
from collections.abc import Callable
from typing import Any

LONGEST_POLL_S = 86_400.0
"""`select.poll` accepts no timeout above about 24 days."""


def is_unsafe_master() -> bool:
    """Return whether this process is a uWSGI master that forks its workers without regard for Python's threads."""
    uwsgi: Any = sys.modules.get("uwsgi")  # it has different functions in different builds
    if not hasattr(uwsgi, "worker_id") or "py-call-uwsgi-fork-hooks" in uwsgi.opt:
        return False
    return not any(getattr(uwsgi, name, int)() for name in ("worker_id", "mule_id", "i_am_the_spooler"))


class PipeFlag:
    """A wake-up flag with the methods of a lock. The master's background threads wait for it on a pipe.

    `acquire` may return early, so its caller has to check what it waits for.
    """

    def __init__(self, is_background: Callable[[threading.Thread], bool]) -> None:
        self._is_background = is_background
        self._lock = threading.Lock()
        self._pid = os.getpid()  # a worker leaves the pipe alone, or it would wake the master's threads
        self._pipes: list[tuple[int, int]] = []  # if two threads open one at once, both use the first

    def acquire(self, *, timeout: float = -1) -> None:
        if os.getpid() != self._pid or not self._is_background(threading.current_thread()) or timeout < 0:
            self._lock.acquire(timeout=timeout)
        elif not self._pipes:
            self._open_pipe()  # and return, because a release until now has written nothing
        else:
            reader, _ = self._pipes[0]
            poll = select.poll()
            poll.register(reader, select.POLLIN)
            poll.poll(min(timeout, LONGEST_POLL_S) * 1000)
            with contextlib.suppress(BlockingIOError):
                os.read(reader, 4096)

    def release(self) -> None:
        if self._pipes and os.getpid() == self._pid:
            _, writer = self._pipes[0]
            with contextlib.suppress(BlockingIOError):  # a full pipe wakes its reader too
                os.write(writer, b".")
        self._lock.release()

    def _open_pipe(self) -> None:
        pipe = os.pipe()
        for end in pipe:
            os.set_blocking(end, False)
            weakref.finalize(self, os.close, end).atexit = False
        self._pipes.append(pipe)
