"""`WorkerThreads`, which runs functions in the background, and reuses the threads that have become idle."""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable
from contextlib import suppress

from .contexts import BackgroundThread, in_empty_context
from .thread_queue import ThreadQueue

IDLE_S = 60.0
"""A thread ends if it has had nothing to do for this long."""

type _Inbox = ThreadQueue[Callable[[], object] | None]


class WorkerThreads:
    """A pool of daemon threads without an upper limit, so that no function waits for another to end."""

    # A thread is either at work, or has its inbox in `_idle`. Whoever takes an inbox out of there has that thread, and
    # each such step is atomic. So there is no mutex that a signal handler could find locked.

    def __init__(self, name: str) -> None:
        self._name = name
        self._idle: list[_Inbox] = []
        self._is_closed = False

    def run(self, function: Callable[[], object]) -> None:
        """Call ``function`` in another thread, with an empty context. Raises `NoThread` if none can be started."""
        try:
            inbox = self._idle.pop()  # the most recent, so that surplus threads end
        except IndexError:
            inbox = ThreadQueue[Callable[[], object] | None]()
            BackgroundThread(target=self._serve, args=(inbox,), name=self._name, daemon=True).start()
        inbox.put(function)

    def close(self) -> None:
        """Let each thread end as soon as it is idle."""
        self._is_closed = True
        with suppress(IndexError):
            while True:
                self._idle.pop().put(None)

    def _serve(self, inbox: _Inbox) -> None:
        while (function := self._next_function(inbox)) is not None:
            in_empty_context(function)
            del function  # an idle thread must not keep the last caller's objects alive
            self._idle.append(inbox)
            if self._is_closed:  # `close` may have come before the line above
                self.close()
        threading.current_thread()  # under gevent, a greenlet that has survived a fork would end with a KeyError

    def _next_function(self, inbox: _Inbox) -> Callable[[], object] | None:
        while True:
            with suppress(queue.Empty):
                return inbox.get(IDLE_S)
            with suppress(ValueError):  # or else a caller has just taken this thread, and its function is on its way
                self._idle.remove(inbox)
                return None
