"""Runs the blocking API in virtual time. A thread is a greenlet, whose task waits in its place."""

from collections.abc import Awaitable, Callable
from typing import Any, cast

from greenlet import getcurrent, greenlet

from .runtime import SimulatedRuntime

WAITS = ("call", "call_many", "listen", "watch", "unwatch", "sleep", "wait_signal", "shield")
"""The methods of a runtime that wait."""


class _Thread(greenlet):  # type: ignore[misc]
    """A thread of the application. It has a stack and a context of its own."""


async def as_thread[T](function: Callable[[], T]) -> T:
    """Call a function that blocks. An interrupt of the running task is raised where it blocks."""
    thread = _Thread(function)
    result = thread.switch()
    while not thread.dead:
        try:
            outcome = await result
        except BaseException as error:
            result = thread.throw(error)
        else:
            result = thread.switch(outcome)
    return cast(T, result)


def _blocking[T](method: Callable[..., Awaitable[T]]) -> Callable[..., Awaitable[T]]:
    async def wait(*args: Any) -> T:
        thread = getcurrent()
        if isinstance(thread, _Thread):
            return cast(T, thread.parent.switch(method(*args)))
        return await method(*args)

    return wait


class BlockingRuntime(SimulatedRuntime):
    """A runtime that blocks inside `as_thread`, as `ThreadRuntime` does. Background work stays in plain tasks."""

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        for name in WAITS:
            setattr(self, name, _blocking(getattr(self, name)))

    blocks = True
