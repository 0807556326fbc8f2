"""The threads in which a blocking router runs the tries of a hedged call."""

import contextvars
import functools
import weakref
from collections.abc import Callable
from concurrent import futures

from .._util import forks
from .._util.worker_threads import WorkerThreads


class SendThreads:
    """The reused threads of one router. They end when they have long been idle, or the router is garbage-collected."""

    def __init__(self) -> None:
        self._open()
        _all_threads.add(self)

    def start[T](self, send: Callable[[], T]) -> futures.Future[T]:
        """Call ``send`` in another thread, with a copy of the caller's context variables."""
        future = futures.Future[T]()
        future.set_running_or_notify_cancel()

        def run() -> None:
            try:
                future.set_result(send())
            except BaseException as error:
                future.set_exception(error)

        self._workers.run(functools.partial(contextvars.copy_context().run, run))
        return future

    def reopen(self) -> None:
        """Replace the threads, as a forked child must. It would wait for ever for an idle thread of its parent."""
        self._close()
        self._open()

    def _open(self) -> None:
        self._workers = WorkerThreads("holdfast-send")
        self._close = weakref.finalize(self, self._workers.close)
        self._close.atexit = False  # an exit handler may still use the router


_all_threads: weakref.WeakSet[SendThreads] = weakref.WeakSet()
forks.in_child(lambda: list(map(SendThreads.reopen, _all_threads)))
