"""Opens the connection that all tasks of an event loop share."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from ..._transport import names
from ..._util.contexts import in_empty_context
from ..._util.messages import NAME_UNANSWERED
from ...errors import Misuse, Unavailable


class Connector[C]:
    """One attempt to connect at a time. It goes on if a task that waits for it is cancelled or times out."""

    def __init__(self, engine: str) -> None:
        self._engine = engine
        self._task: asyncio.Task[C] | None = None
        self._closed = False

    async def connect(self, attempt: Callable[[float], Coroutine[Any, Any, C]], where: str, timeout_s: float) -> C:
        task = self._task
        if task is None or task.done():
            task = self._task = in_empty_context(
                asyncio.create_task, attempt(timeout_s), name=f"holdfast-{self._engine.lower()}-connect"
            )
            task.add_done_callback(self._forget)
        await asyncio.wait([task], timeout=timeout_s)
        if self._closed:
            raise Misuse("this client is closed")
        # An application that shuts down may cancel all tasks, and then release its locks.
        if not task.done() or task.cancelled() or isinstance(task.exception(), TimeoutError):
            hosts = map(names.host_in, where.split(","))
            why = "".join(f"; {NAME_UNANSWERED} {host}" for host in hosts if names.is_awaited(host))
            raise Unavailable(f"no connection to {self._engine} at {where} within {timeout_s:.1f} s{why}")
        return task.result()

    def _forget(self, task: asyncio.Task[C]) -> None:
        if self._task is task:
            self._task = None
        if not task.cancelled():
            task.exception()  # asyncio logs an exception that nobody has read

    def close(self) -> None:
        self._closed = True
        if self._task is not None:
            self._task.cancel()
