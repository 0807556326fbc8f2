"""Finds the call of `asyncio.wait_for` in which a task waits, on Python 3.11.

There, `wait_for` runs its work in another task. If that work is done when the cancelled caller wakes, `wait_for`
returns the work's result and drops the cancellation. Later versions of Python do not.
"""

from __future__ import annotations

import asyncio
import gc
import inspect
import sys
from types import CoroutineType
from typing import Any, NamedTuple

_WAIT_FOR = getattr(inspect.unwrap(asyncio.tasks.wait_for), "__code__", None)

_WRAPPERS = ("async_generator_asend", "async_generator_athrow", "anext_awaitable", "coroutine_wrapper")
"""These stand between a coroutine and what it awaits. Only the garbage collector can look into them."""


class WaitFor(NamedTuple):
    """One call of `asyncio.wait_for`."""

    call: CoroutineType[Any, Any, Any]
    work: asyncio.Future[Any]

    def has_dropped_cancellation(self) -> bool:
        """Ask this right after the cancelled caller's next step. If it has work to cancel, the call still waits."""
        has_ended = inspect.getcoroutinestate(self.call) == inspect.CORO_CLOSED
        return has_ended and self.work.done() and not self.work.cancelled()

    def cancel_unstarted_work(self) -> None:
        """Cancel work that has not begun, and so has no clean-up. If it never waits, it would win each race."""
        coroutine = self.work.get_coro() if isinstance(self.work, asyncio.Task) else None
        if inspect.iscoroutine(coroutine) and inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED:
            self.work.cancel()


def wait_for_in(task: asyncio.Task[Any]) -> WaitFor | None:
    """Return the call of `asyncio.wait_for` that could drop a cancellation of ``task`` now, if there is one."""
    innermost = None
    awaited: object = task.get_coro() if sys.version_info < (3, 12) else None
    while awaited is not None:
        if inspect.iscoroutine(awaited):
            innermost = awaited
        awaited = _awaited_by(awaited)
    if innermost is None or innermost.cr_code != _WAIT_FOR:
        return None
    variables = inspect.getcoroutinelocals(innermost)
    # Without a timeout, there is no waiter, and the work is awaited directly.
    return WaitFor(innermost, variables["fut"]) if "waiter" in variables else None


def _awaited_by(waiting: object) -> object:
    if type(waiting).__name__ in _WRAPPERS:
        return gc.get_referents(waiting)[0]
    attributes = (getattr(waiting, name, None) for name in ("cr_await", "ag_await", "gi_yieldfrom"))
    return next((awaited for awaited in attributes if awaited is not None), None)
