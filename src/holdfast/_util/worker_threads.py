"""`WorkerThreads`, which runs functions in the background, and reuses the threads that have become idle."""

import os
import queue
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import cast

from .clock import monotonic
from .contexts import BackgroundThread, in_empty_context
from .thread_queue import ThreadQueue

IDLE_S = 60.0
"""A thread ends if it has had nothing to do for this long."""

CLEAN_UP_S = 5.0
"""The longest wait for the clean-up of all threads, since a function may hang."""

type _Inbox = ThreadQueue[Callable[[], object] | None]


class _Worker(BackgroundThread):
    """A thread of `WorkerThreads`."""

    clean_up: Callable[[], object] | None = None


def at_end_of_thread(clean_up: Callable[[], object]) -> None:
    """Have this worker thread call ``clean_up`` before it ends, in place of any function that was given before."""
    thread = threading.current_thread()
    if isinstance(thread, _Worker):
        thread.clean_up = clean_up


class WorkerThreads:
    """A pool of daemon threads without an upper limit, so that no function waits for another to end."""

    # A thread is either at work, or has its inbox in `_idle`. Whoever takes an inbox out of there has that thread, and
    # each such step is atomic. So there is no mutex that a signal handler could find locked.

    def __init__(
        self, name: str, idle_s: float = IDLE_S, start: Callable[[BackgroundThread], None] = BackgroundThread.start
    ) -> None:
        self._name = name
        self._idle_s = idle_s
        self._start = start
        self._threads: dict[_Inbox, _Worker] = {}
        self._idle: list[_Inbox] = []
        self._is_closed = False

    def run(self, function: Callable[[], object]) -> None:
        """Call ``function`` in another thread, with an empty context. Raises `NoThread` if none can be started."""
        try:
            inbox = self._idle.pop()  # the most recent, so that surplus threads end
        except IndexError:
            inbox = ThreadQueue[Callable[[], object] | None]()
            inbox.put(function)  # first, so that no interrupt leaves a new thread waiting for it
            self._start(_Worker(target=self._serve, args=(inbox,), name=self._name, daemon=True))
        else:
            inbox.put(function)

    def close(self) -> None:
        """Let each thread end as soon as it is idle. A function that `run` gets at the same time may not be called."""
        self._is_closed = True
        for inbox in self._threads.copy():  # not `_idle`, which lacks a thread that an interrupted `run` has taken
            inbox.put(None)

    def wait_for_clean_up(self) -> None:
        """Wait after `close` until the other threads have cleaned up, but for at most `CLEAN_UP_S`."""
        until = monotonic() + CLEAN_UP_S
        for thread in self._threads.copy().values():
            if thread.clean_up is not None and thread is not threading.current_thread():
                thread.join(max(0.0, until - monotonic()))

    def _serve(self, inbox: _Inbox) -> None:
        pid = os.getpid()
        thread = self._threads[inbox] = cast(_Worker, threading.current_thread())
        try:
            while (function := self._next_function(inbox)) is not None:
                in_empty_context(function)
                del function  # an idle thread must not keep the last caller's objects alive
                if self._is_closed:  # `close` may have come before this thread was listed
                    break
                self._idle.append(inbox)
        finally:
            # Under gevent this is a greenlet, which survives a fork. It must not close the parent's connections then.
            if thread.clean_up is not None and os.getpid() == pid:
                thread.clean_up()
            del self._threads[inbox]
            threading.current_thread()  # or else such a greenlet would end with a KeyError

    def _next_function(self, inbox: _Inbox) -> Callable[[], object] | None:
        while True:
            with suppress(queue.Empty):
                return inbox.get(self._idle_s)
            with suppress(ValueError):  # or else a caller has just taken this thread, and its function is on its way
                self._idle.remove(inbox)
                return None
