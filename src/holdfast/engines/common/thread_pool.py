"""The threads in which an event loop makes its blocking calls."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import copy_context
from typing import ParamSpec, TypeVar

from ..._util.contexts import in_empty_context

P = ParamSpec("P")
T = TypeVar("T")


class ThreadPool(ThreadPoolExecutor):
    """A pool that runs each call with its caller's context variables, and whose threads have none of their own."""

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        context = copy_context()
        submit = super().submit
        # `submit` may start a thread, which would inherit from this caller and then serve all others.
        return in_empty_context(lambda: submit(lambda: context.run(fn, *args, **kwargs)))
