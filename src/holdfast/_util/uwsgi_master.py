"""Recognises a uWSGI master that runs no fork hooks, and lets holdfast's threads sleep safely in it.

Python keeps a list of the threads that wait for a lock, with each entry on that thread's stack. Only its fork hooks
empty the list. Without them, a worker's new thread reuses such a stack, and a later release of some lock crashes.
"""

import contextlib
import os
import select
import sys
import threading
import time
import weakref
from collections.abc import Callable
from typing import Any, NamedTuple

from .descriptors import identity_of

LONGEST_POLL_S = 86_400.0
"""`select.poll` accepts no timeout above about 24 days."""

RETRY_S = 0.05
"""How long a thread sleeps if it cannot open its pipe."""


def is_unsafe_master() -> bool:
    """Return whether this process is a uWSGI master that forks its workers without regard for Python's threads."""
    uwsgi: Any = sys.modules.get("uwsgi")  # it has different functions in different builds
    if not hasattr(uwsgi, "worker_id") or "py-call-uwsgi-fork-hooks" in uwsgi.opt:
        return False
    return not any(getattr(uwsgi, name, int)() for name in ("worker_id", "mule_id", "i_am_the_spooler"))


def needs_pipes() -> bool:
    """Return whether holdfast's threads have to sleep on pipes in this process.

    The locks of gevent and eventlet leave no entry in Python's list, so greenlets need no pipe. A pipe would even harm
    them: a greenlet survives a fork, and would read the master's wake-up.
    """
    if not is_unsafe_master():
        return False
    has_real_threads = type(threading.Lock()).__module__ == "_thread"
    can_poll = hasattr(select, "poll")  # eventlet removes it, even if it leaves threads alone
    return has_real_threads and can_poll


class _PipeEnd:
    """An end of a pipe. Other code may close all descriptors, and its next file then gets this one's number."""

    def __init__(self, fd: int) -> None:
        self.fd = fd
        self._identity = identity_of(fd)
        os.set_blocking(fd, False)
        weakref.finalize(self, _close_if_same, fd, self._identity).atexit = False

    @property
    def is_open(self) -> bool:
        return identity_of(self.fd) == self._identity


def _close_if_same(fd: int, identity: object) -> None:
    if identity_of(fd) == identity:
        os.close(fd)


class _Pipe(NamedTuple):
    reader: _PipeEnd
    writer: _PipeEnd


class PipeFlag:
    """A wake-up flag with the methods of a lock. The master's background threads wait for it on a pipe.

    `acquire` may return early, so its caller has to check what it waits for.
    """

    def __init__(self, is_background: Callable[[threading.Thread], bool]) -> None:
        self._is_background = is_background
        self._lock = threading.Lock()
        self._pid = os.getpid()  # a worker leaves the pipe alone, or it would wake the master's threads
        self._pipes: list[_Pipe] = []

    @property
    def _pipe(self) -> _Pipe | None:
        """The pipe in use. If two threads open one at once, both use the first."""
        return next(iter(self._pipes), None)  # one step, because another thread may remove it

    def acquire(self, *, timeout: float | None = None) -> None:
        """Wait up to ``timeout`` seconds for the flag, and clear it. Without a timeout, it must be set already."""
        if timeout is None:
            self._lock.acquire()
        elif os.getpid() != self._pid or not self._is_background(threading.current_thread()):
            self._lock.acquire(timeout=timeout)
        elif (pipe := self._pipe) is None:
            self._open_pipe(timeout)  # and return, because a release until now has written nothing
        elif pipe.reader.is_open and pipe.writer.is_open:
            _wait_for_byte(pipe.reader, timeout)
        else:  # other code has closed the pipe, so the next call opens another
            with contextlib.suppress(ValueError):  # another thread has noticed it too
                self._pipes.remove(pipe)

    def release(self) -> None:
        """Set the flag. Like an unlocked lock, this may raise `RuntimeError`, which the caller should ignore."""
        pipe = self._pipe
        if pipe is not None and os.getpid() == self._pid and pipe.writer.is_open:
            with contextlib.suppress(BlockingIOError, BrokenPipeError):  # a full pipe wakes its reader too
                os.write(pipe.writer.fd, b".")
        # This comes last, because it usually raises: a thread that waits on the pipe never takes the lock.
        self._lock.release()

    def _open_pipe(self, timeout_s: float) -> None:
        try:
            reader, writer = os.pipe()
        except OSError:  # no descriptor is free, and the renewer has to outlast that
            time.sleep(min(timeout_s, RETRY_S))
        else:
            self._pipes.append(_Pipe(_PipeEnd(reader), _PipeEnd(writer)))


def _wait_for_byte(reader: _PipeEnd, timeout_s: float) -> None:
    poll = select.poll()
    poll.register(reader.fd, select.POLLIN)
    poll.poll(min(timeout_s, LONGEST_POLL_S) * 1000)
    if reader.is_open:
        with contextlib.suppress(OSError):  # nothing was written, or it has been closed just now
            os.read(reader.fd, 4096)
