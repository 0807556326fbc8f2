"""Makes an event loop's blocking calls. The loop's own executor will not do, since the application may fill it."""

import asyncio
import contextlib
from collections.abc import Callable
from contextvars import copy_context
from functools import partial

from .._util.contexts import NewThread, daemon_thread, try_start_thread


def off_loop[T](
    function: Callable[[], T], new_thread: NewThread = daemon_thread, loop: asyncio.AbstractEventLoop | None = None
) -> asyncio.Future[T]:
    """Call ``function`` in a new thread, which goes on if the future is cancelled."""
    future: asyncio.Future[T] = (loop or asyncio.get_running_loop()).create_future()
    context = copy_context()

    def settle(set_outcome: Callable[[], None]) -> None:
        if not future.done():
            set_outcome()

    def call() -> None:
        try:
            set_outcome = partial(future.set_result, context.run(function))
        except Exception as error:
            set_outcome = partial(future.set_exception, error)
        with contextlib.suppress(RuntimeError):  # the loop is closed
            future.get_loop().call_soon_threadsafe(settle, set_outcome)

    if not try_start_thread(call, "holdfast-call", new_thread):
        call()
    return future
