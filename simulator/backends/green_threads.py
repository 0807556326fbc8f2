"""Threads in virtual time, for links that block. Each is a greenlet inside a task of the scheduler.

A thread runs until it waits, so runs repeat exactly. Races between threads elsewhere than at a wait stay outside.
"""

import itertools
import math
import queue
from collections import deque
from collections.abc import Callable
from typing import Any, cast

from greenlet import getcurrent, greenlet

from ..clocks import Clock
from ..scheduler import Process, Scheduler, Task, Wake, suspended


class Threads:
    """The threads of one simulated process.

    ``quiet_s`` tells for how long nothing will happen in the run. Timeouts are stretched in such a time, or threads
    that ping and poll would use up all steps during idle hours.
    """

    def __init__(self, scheduler: Scheduler, process: Process, clock: Clock, quiet_s: Callable[[], float]) -> None:
        self._quiet_s = quiet_s
        self.scheduler, self.process, self.clock = scheduler, process, clock
        self.watchers: list[Callable[[], None]] = []
        """Functions to call at each `changed`."""
        self._blocked: dict[Wake, Callable[[], object]] = {}
        self._idents = itertools.count(1)

    async def run[T](self, function: Callable[..., T], *args: Any) -> T:
        """Call a function that may block in `wait`. An interrupt of the running task is raised where it blocks."""
        thread = greenlet(function)
        result = thread.switch(*args)
        while not thread.dead:
            try:
                await suspended()
            except BaseException as interrupt:
                result = thread.throw(interrupt)
            else:
                result = thread.switch()
        return cast(T, result)

    def start(self, function: Callable[[], object]) -> Task:
        """Run a function in a new thread."""
        return Task(self.scheduler, self.process, self.run(function))

    def ident(self, task: Task | None) -> int:
        """Return the number of the thread that runs in a task, or -1 for the scheduler's own callbacks."""
        return -1 if task is None else task.local_values.setdefault(self, next(self._idents))

    def at_exit(self, function: Callable[[], None]) -> None:
        """Call a function when the process is killed."""

        async def until_killed() -> None:
            try:
                await suspended()
            finally:
                function()

        Task(self.scheduler, self.process, until_killed())

    def stretched(self, timeout_s: float) -> float:
        """Return how long a timeout lasts, which is longer while nothing will happen."""
        return max(timeout_s, self._quiet_s() / 2) if timeout_s > 0 else timeout_s

    def wait(self, ready: Callable[[], object], timeout_s: float | None) -> bool:
        """Block the running thread until ``ready()`` is true, or return False after the timeout."""
        until = math.inf if timeout_s is None else self.clock.now() + self.stretched(timeout_s)
        while not ready():
            if self.clock.now() >= until:
                return False
            wake = Wake(self.scheduler.task)
            if until < math.inf:
                self.clock.at(until, self.process, wake)
            self._blocked[wake] = ready
            try:
                getcurrent().parent.switch()
            finally:
                self._blocked.pop(wake, None)
        return True

    def changed(self) -> None:
        """Wake the threads whose conditions have come true."""
        for wake in [wake for wake, ready in self._blocked.items() if ready()]:
            del self._blocked[wake]
            self.scheduler.at(self.scheduler.now, self.process, wake)
        for watcher in self.watchers:
            watcher()


class Thread:
    """Stands for `threading.Thread`."""

    def __init__(self, threads: Threads, function: Callable[[], None]) -> None:
        self._threads, self._function = threads, function
        self._task: Task | None = None
        self.ident: int | None = None

    def start(self) -> None:
        self._task = self._threads.start(self._function)
        self.ident = self._threads.ident(self._task)

    def is_alive(self) -> bool:
        return self._task is not None and not self._task.done

    def join(self, timeout_s: float) -> None:
        assert self._task is not None
        self._task.joined = lambda _: self._threads.changed()  # type: ignore[assignment]
        self._threads.wait(lambda: not self.is_alive(), timeout_s)


class Event:
    """Stands for `threading.Event`."""

    def __init__(self, threads: Threads) -> None:
        self._threads = threads
        self._is_set = False

    def is_set(self) -> bool:
        return self._is_set

    def set(self) -> None:
        self._is_set = True
        self._threads.changed()

    def clear(self) -> None:
        self._is_set = False

    def wait(self, timeout_s: float | None = None) -> bool:
        return self._threads.wait(self.is_set, timeout_s)


class Lock:
    """Stands for `threading.Lock`."""

    def __init__(self, threads: Threads) -> None:
        self._free = Event(threads)
        self.release = self._free.set
        self.release()

    def acquire(self, timeout: float) -> bool:
        acquired = self._free.wait(timeout)
        self._free.clear()
        return acquired


class Condition:
    """Stands for `threading.Condition`. It needs no mutex, since no other thread runs before this one waits."""

    def __init__(self, threads: Threads) -> None:
        self.wait_for, self.notify_all = threads.wait, threads.changed

    def __enter__(self) -> None:
        pass

    def __exit__(self, *_: object) -> None:
        pass


class Queue:
    """Stands for `ThreadQueue`."""

    def __init__(self, threads: Threads) -> None:
        self._threads = threads
        self._items: deque[Any] = deque()

    def put(self, item: Any) -> None:
        self._items.append(item)
        self._threads.changed()

    def get(self, timeout_s: float | None = None) -> Any:
        if not self._threads.wait(self._items.__len__, timeout_s):
            raise queue.Empty
        return self._items.popleft()

    def wait(self, timeout_s: float) -> None:
        if self._threads.wait(self._items.__len__, timeout_s):
            self._items.popleft()

    def is_empty(self) -> bool:
        return not self._items


class Local:
    """Stands for `threading.local`."""

    def __init__(self, threads: Threads) -> None:
        vars(self)["_scheduler"] = threads.scheduler

    def __getattr__(self, name: str) -> Any:
        try:
            return self._scheduler.task.local_values[self, name]
        except KeyError:
            raise AttributeError(name) from None

    def __setattr__(self, name: str, value: Any) -> None:
        self._scheduler.task.local_values[self, name] = value
