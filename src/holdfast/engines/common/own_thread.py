"""Runs a function in a separate thread, where Python's signal handlers cannot interrupt it."""

import queue
from collections.abc import Callable

from ..._util.contexts import try_start_thread
from ..._util.thread_queue import ThreadQueue


class Overdue(TimeoutError):
    """Raised if a function has not returned in time. It is still running."""


def in_own_thread[T](function: Callable[[], T], timeout_s: float | None = None) -> T:
    """Call ``function`` in a new thread, where no signal handler can interrupt it, and return or raise its outcome.

    If the caller is interrupted, or gets `Overdue` after ``timeout_s``, the function still runs to completion.
    """
    # In the main thread, a handler could wait for ever for a mutex that `function` holds.
    done: ThreadQueue[tuple[T | None, BaseException | None]] = ThreadQueue()

    def call() -> None:
        try:
            done.put((function(), None))
        except BaseException as error:
            done.put((None, error))

    if not try_start_thread(call, "holdfast-opening"):
        return function()
    try:
        result, error = done.get(timeout_s)
    except queue.Empty:
        raise Overdue("timed out") from None
    if error is not None:
        raise error
    return result  # type: ignore[return-value]
