"""Runs a function in a separate thread, where Python's signal handlers cannot interrupt it."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from ..._util.contexts import BackgroundThread
from ..._util.thread_queue import ThreadQueue

T = TypeVar("T")


def in_own_thread(function: Callable[[], T]) -> T:
    """Call ``function`` in a new thread, where no signal handler can interrupt it, and return or raise its outcome.

    If the caller is interrupted, the function still runs to completion.
    """
    # In the main thread, a handler could wait for ever for a mutex that `function` holds.
    done: ThreadQueue[tuple[T | None, BaseException | None]] = ThreadQueue()

    def call() -> None:
        try:
            done.put((function(), None))
        except BaseException as error:
            done.put((None, error))

    try:
        BackgroundThread(target=call, name="holdfast-opening", daemon=True).start()
    except RuntimeError:  # no thread can be started while the interpreter shuts down
        return function()
    result, error = done.get()
    if error is not None:
        raise error
    return result  # type: ignore[return-value]
