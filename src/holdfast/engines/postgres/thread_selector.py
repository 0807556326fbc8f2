"""Waits for a socket on behalf of an event loop that cannot, such as asyncio's default loop on Windows."""

import asyncio
import contextlib
import threading
from collections.abc import Callable

from ..._util.clock import monotonic
from ..._util.contexts import BackgroundThread
from .connecting import ready_sockets
from .wake_socket import WakeSocket

CHECK_S = 1.0
"""How often the thread checks whether the event loop was closed without closing the connection."""


class ThreadSelector:
    """An event loop's ``add_reader`` and ``add_writer`` for one socket. A thread waits, and the loop runs callbacks."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._on_readable: Callable[[], None] | None = None
        self._on_writable: Callable[[], None] | None = None
        self._wake = WakeSocket()
        self._handled = threading.Event()
        # This keeps the thread from closing `_wake` while `remove_reader` sends on it.
        self._ending = threading.Lock()
        # Windows forbids closing a socket while another thread waits for it.
        self._waiting = threading.Lock()

    def add_reader(self, fd: int, callback: Callable[[], None]) -> None:
        self._on_readable = callback
        BackgroundThread(target=self._run, args=(fd,), name="holdfast-postgres-selector", daemon=True).start()

    def add_writer(self, fd: int, callback: Callable[[], None]) -> None:
        self._on_writable = callback
        self._wake.wake()

    def remove_writer(self, fd: int) -> None:
        self._on_writable = None

    def remove_reader(self, fd: int) -> None:
        """End the thread. No callback runs after this, so the socket may be closed."""
        with self._ending:
            self._on_readable = None
            self._on_writable = None
            self._handled.set()
            self._wake.wake()
        with self._waiting:  # the thread has been woken, and has left `select` once this lock is free
            pass

    @property
    def _has_ended(self) -> bool:
        return self._on_readable is None or self._loop.is_closed()

    def _run(self, fd: int) -> None:
        with contextlib.suppress(RuntimeError):  # the loop has just been closed
            while not self._has_ended:
                if self._wait_for(fd):
                    self._handled.clear()
                    self._loop.call_soon_threadsafe(self._run_callbacks, fd)
                    # The socket stays ready until the loop has served it.
                    while not self._has_ended and not self._handled.wait(CHECK_S):
                        # asyncio ignores a failure to wake the loop, which would then sleep until a call times out.
                        self._loop.call_soon_threadsafe(lambda: None)
        with self._ending:
            self._wake.close()

    def _wait_for(self, fd: int) -> bool:
        writes = () if self._on_writable is None else (fd,)
        try:
            with self._waiting:
                if self._has_ended:
                    return False
                ready = ready_sockets(monotonic() + CHECK_S, fd, self._wake.fileno, writes=writes)
        except OSError:  # the socket was closed; a callback that is still registered reports that
            return True
        if self._wake.fileno in ready:
            self._wake.clear()
        return fd in ready

    def _run_callbacks(self, fd: int) -> None:
        try:
            # The reader takes each call for a sign of life. The writer never blocks, and may be called needlessly.
            if self._on_readable is not None and _is_readable(fd):
                self._on_readable()
            if self._on_writable is not None:
                self._on_writable()
        finally:
            self._handled.set()


def _is_readable(fd: int) -> bool:
    try:
        return fd in ready_sockets(monotonic(), fd)
    except OSError:  # the socket was closed, which the reader has to report
        return True
