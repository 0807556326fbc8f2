"""An asyncio event loop in virtual time, on which a task may be held back or cancelled at any await."""

import asyncio
from collections.abc import Callable
from types import FrameType
from typing import Any

from .scheduler import LIBRARY, Scheduler
from .wire import Network, Transport


class Task(asyncio.Task[Any]):
    """A task that has the same name in every run of a plan."""

    __hash__ = int  # type: ignore[assignment]  # so that a set of tasks has a stable order

    number = 0
    label = ""
    on_await: Callable[[], object] | None = None
    """Called when the task has begun to wait, and again just before it goes on."""

    def frame(self) -> FrameType | None:
        """Return the innermost frame of holdfast in which the task waits."""
        found, awaited = None, self.get_coro()
        while (frame := getattr(awaited, "cr_frame", None)) is not None:
            if frame.f_code.co_filename.startswith(LIBRARY):
                found = frame
            awaited = getattr(awaited, "cr_await", None)
        return found


class EventLoop(asyncio.BaseEventLoop):
    """Runs in one thread of the scheduler. ``chance`` is that of a task being held back at an await of holdfast."""

    def __init__(self, scheduler: Scheduler, network: Network, chance: float) -> None:
        super().__init__()
        self._scheduler, self._network, self._chance = scheduler, network, chance
        self._selector = self
        self._is_woken = False
        self._tasks = 0
        self.set_task_factory(self._new_task)

    def _new_task(self, _: object, coroutine: Any, **options: Any) -> Task:
        task = Task(coroutine, loop=self, **options)
        task.number = self._tasks = self._tasks + 1
        return task

    def select(self, timeout_s: float | None) -> None:
        self._scheduler.wait(lambda: self._is_woken, timeout_s)
        self._is_woken = False

    def _process_events(self, _: object) -> None:
        pass

    def _write_to_self(self) -> None:
        self._is_woken = True

    async def create_connection(self, factory: Callable[[], Any], *_: Any, **__: Any) -> Any:  # type: ignore[override]
        await asyncio.sleep(0)
        transport = Transport(self._network, self, protocol := factory())
        protocol.connection_made(transport)
        return transport, protocol

    def call_soon(self, callback: Callable[..., object], *args: Any, context: Any = None) -> asyncio.Handle:  # type: ignore[override]
        task = getattr(callback, "__self__", None)
        if not isinstance(task, Task):
            return super().call_soon(callback, *args, context=context)
        # Only tasks are held back. Other callbacks keep the order that asyncio promises.
        if task.number and self._scheduler.may_switch and (frame := task.frame()) is not None:
            task.label = task.label or self._scheduler.unique(task.get_name())
            pause_s = self._scheduler.pause_at(task.label, frame, self._chance)
            if pause_s is not None:
                return self.call_later(pause_s, self._resume, task, callback, args, context=context)
        return super().call_soon(self._resume, task, callback, args, context=context)

    @staticmethod
    def _resume(task: Task, callback: Callable[..., object], args: tuple[Any, ...]) -> None:
        if task.on_await is not None:
            task.on_await()
        callback(*args)
        if task.on_await is not None and not task.done():
            task.on_await()
