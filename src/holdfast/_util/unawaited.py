"""Reports a check of a fencing token that nobody awaits."""

import weakref
from collections.abc import Awaitable, Coroutine
from typing import Any

from .messages import get_logger

log = get_logger("holdfast.fence")


def must_await[T](what: str, check: Awaitable[T]) -> Coroutine[Any, Any, T]:
    """Return a coroutine that awaits ``check``. If it is dropped before it starts, an error is logged."""

    async def run() -> T:
        report.detach()
        return await check

    # Python's own warning is shown once, bypasses the log, and does not say that data is unprotected.
    run.__qualname__ = what
    coroutine = run()
    report = weakref.finalize(coroutine, log.error, "%s was never awaited, so it has checked no fencing token", what)
    return coroutine
