"""The threads in which an event loop makes its blocking calls."""

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import copy_context
from typing import override

from ..._util.contexts import in_empty_context
from ..._util.shortages import raise_if_shortage


class ThreadPool(ThreadPoolExecutor):
    """A pool that runs each call with its caller's context variables, and whose threads have none of their own."""

    @override
    def submit[**P, T](self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        """Schedule a call. Raises `NoThread` if it needs a thread and none is free; the call is then never made."""
        context = copy_context()
        future: Future[T] = Future()

        def run() -> None:
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(context.run(fn, *args, **kwargs))
                except BaseException as error:
                    future.set_exception(error)

        try:
            # `submit` may start a thread, which would inherit from this caller and then serve all others.
            in_empty_context(super().submit, run)
        except RuntimeError as error:
            # The executor queues a call before it starts a thread, and keeps it if that fails. It would make the call
            # long after the caller has given up. If the call cannot be cancelled, another thread has taken it.
            if future.cancel():
                raise_if_shortage(error)
                raise
        return future
