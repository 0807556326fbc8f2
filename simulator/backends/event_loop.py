"""An asyncio event loop in virtual time, for links that use asyncio's tasks, futures and timers."""

import asyncio
import contextvars
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from holdfast.errors import HoldfastError

from ..scheduler import Wake, suspended
from .green_threads import Threads


class _Handle:
    """A callback that the loop will call, unless it is cancelled."""

    __slots__ = ("call",)

    def __init__(self, callback: Callable[..., Any], args: tuple[Any, ...], context: contextvars.Context | None):
        self.call = partial(callback, *args) if context is None else partial(context.run, callback, *args)

    def cancel(self) -> None:
        self.call = None  # type: ignore[assignment]


class EventLoop:
    """The loop of one simulated process. ``is_readable`` tells whether the socket with a number has data."""

    def __init__(self, threads: Threads, is_readable: Callable[[int], bool]) -> None:
        self.time = threads.clock.now
        self._threads = threads
        self._is_readable = is_readable
        self._ready: list[_Handle] = []
        self._readers: dict[int, Callable[[], None]] = {}
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._is_planned = False
        threads.watchers.append(self._plan)
        threads.at_exit(self._close_tasks)

    async def run[T](self, function: Callable[..., Coroutine[Any, Any, T]], *args: Any) -> T:
        """Run a coroutine function in the loop. An interrupt of the simulator's task cancels it."""
        scheduler = self._threads.scheduler
        wake = Wake(scheduler.task)
        task = self.create_task(function(*args))
        task.add_done_callback(lambda _: scheduler.at(scheduler.now, self._threads.process, wake))
        try:
            await suspended()
        except BaseException:
            task.cancel()
            raise
        return task.result()

    def _plan(self) -> None:
        if not self._is_planned and (self._ready or any(map(self._is_readable, self._readers))):
            self._is_planned = True
            scheduler = self._threads.scheduler
            scheduler.at(scheduler.now, self._threads.process, self._turn)

    def _turn(self, _: None) -> None:
        """Read the sockets, and call all callbacks, including those that they add."""
        asyncio._set_running_loop(self)  # type: ignore[arg-type]
        try:
            for socket, reader in list(self._readers.items()):
                if self._is_readable(socket):
                    reader()
            for handle in self._ready:
                if handle.call is not None:
                    handle.call()
        finally:
            asyncio._set_running_loop(None)
        self._ready.clear()
        self._is_planned = False
        self._plan()

    def _add(self, handle: _Handle) -> None:
        if handle.call is not None:
            self._ready.append(handle)
            self._plan()

    def _task_ended(self, task: asyncio.Task[Any]) -> None:
        del self._tasks[task]
        if not task.cancelled() and not isinstance(task.exception(), HoldfastError):
            task.result()  # a crash of a task that nobody awaits must end the run too

    def _close_tasks(self) -> None:
        for task in self._tasks:
            task.get_coro().close()

    # -- what asyncio and the links call

    def call_soon(self, callback: Callable[..., Any], *args: Any, context: Any = None) -> _Handle:
        handle = _Handle(callback, args, context)
        self._add(handle)
        return handle

    call_soon_threadsafe = call_soon

    def call_at(self, when: float, callback: Callable[..., Any], *args: Any, context: Any = None) -> _Handle:
        handle = _Handle(callback, args, context)
        self._threads.clock.at(when, self._threads.process, self._add, handle)
        return handle

    def call_later(self, delay_s: float, callback: Callable[..., Any], *args: Any, context: Any = None) -> _Handle:
        return self.call_at(self.time() + self._threads.stretched(delay_s), callback, *args, context=context)

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self)  # type: ignore[arg-type]

    def create_task[T](self, coroutine: Coroutine[Any, Any, T], **options: Any) -> asyncio.Task[T]:
        task = asyncio.Task(coroutine, loop=self, **options)  # type: ignore[arg-type]
        self._tasks[task] = None
        task.add_done_callback(self._task_ended)
        return task

    def add_reader(self, socket: int, reader: Callable[[], None]) -> None:
        self._readers[socket] = reader
        self._plan()

    def remove_reader(self, socket: int) -> None:
        self._readers.pop(socket, None)

    def remove_writer(self, socket: int) -> None:
        """Do nothing: a simulated socket accepts all data at once, so there are no writers."""

    def get_debug(self) -> bool:
        return False

    def is_closed(self) -> bool:
        return False

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Ignore asyncio's complaints about the unfinished tasks of a killed process."""
