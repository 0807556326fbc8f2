"""Virtual time: a queue of planned actions, and the tasks that they wake. No real clock is used.

Every action belongs to a `Process`. Actions of a paused process wait until it is resumed, and those of a dead one are
dropped.
"""

import types
from collections.abc import Callable, Coroutine, Generator
from heapq import heappop, heappush
from random import Random
from typing import Any

type Act = Callable[[Any], object]
"""A callback that the simulator runs at a scheduled time. It receives the ``arg`` that was passed to `Scheduler.at`."""


MOST_STEPS = 200_000
"""The most scheduled callbacks that a simulated run may execute without progress. More count as an endless loop.

A normal run executes a few hundred in all.
"""


class Endless(Exception):
    """Raised when a simulated run takes more actions than allowed."""


class Dead(BaseException):
    """Raised in the tasks of a killed process when they try to wait again."""


class Process:
    """A simulated process, from its start to its end."""

    __slots__ = ("backlog", "dead", "tasks")

    def __init__(self) -> None:
        self.dead = False
        # The callbacks that became due while this process was paused. None if the process is not paused.
        self.backlog: list[tuple[Act, Any]] | None = None
        self.tasks: dict[Task, None] = {}


class Scheduler:
    """Runs planned actions in the order of their times.

    Actions with equal times run in the order in which they were planned.
    """

    __slots__ = ("_due", "_number", "_steps_left", "before_advance", "now", "running", "stopped")

    def __init__(self) -> None:
        self.now = 0.0
        self.running: Task | None = None
        self.stopped = False
        self.before_advance: Callable[[], object] | None = None
        """Called when all actions of an instant have run. Unlike a planned action, it does not prolong a run."""
        self._due: list[tuple[float, int, Process | None, Act, Any]] = []
        self._number = 0
        self._steps_left = MOST_STEPS

    @property
    def task(self) -> Task:
        """The task that is running now."""
        task = self.running
        assert task is not None, "only a task of the simulator can wait"
        return task

    @property
    def next_at(self) -> float | None:
        """The time of the next planned action, if there is one."""
        return self._due[0][0] if self._due else None

    async def rest(self, delay_s: float) -> None:
        """Make the running task sleep for ``delay_s`` seconds of simulated time. Drift of its
        machine's clock has no effect.
        """
        task = self.task
        self.at(self.now + delay_s, task.process, Wake(task))
        await suspended()

    def at(self, when: float, process: Process | None, act: Act, arg: Any = None) -> None:
        """Schedule the call ``act(arg)`` to run in ``process`` at the simulated time ``when``."""
        self._number = number = self._number + 1
        heappush(self._due, (when, number, process, act, arg))

    def note_progress(self) -> None:
        """Count the steps anew. A run must have only finitely many reasons for this, or it might never end."""
        self._steps_left = MOST_STEPS

    def run(self, until: float) -> None:
        """Run the scheduled callbacks in order, up to the simulated time ``until``.

        Return earlier if `stopped` is set or no callbacks are left.
        """
        due, pop, self._steps_left = self._due, heappop, MOST_STEPS
        while due and not self.stopped:
            if self.before_advance is not None and due[0][0] > self.now:
                self.before_advance()
            when, number, process, act, arg = pop(due)
            if when > until:
                heappush(due, (when, number, process, act, arg))  # the next call of ``run`` continues here
                self.now = until
                return
            self.now = when
            if process is not None:
                if process.dead:
                    continue
                if process.backlog is not None:
                    process.backlog.append((act, arg))
                    continue
            self._steps_left -= 1
            if not self._steps_left:
                raise Endless
            act(arg)

    # -- faults of processes

    def pause(self, process: Process) -> None:
        """Hold back all actions of a simulated process."""
        if process.backlog is None:
            process.backlog = []

    def resume(self, process: Process, random: Random) -> None:
        """Resume a paused simulated process, and run the callbacks that became due during the pause.

        They run in random order, because real threads also wake up in no fixed order.
        """
        backlog, process.backlog = process.backlog, None
        if backlog and not process.dead:
            random.shuffle(backlog)
            for act, arg in backlog:
                self.at(self.now, process, act, arg)

    def kill(self, process: Process) -> None:
        """Kill a simulated process, and close the coroutines of all its tasks.

        Their ``finally`` blocks still run, but any attempt to wait in them raises `Dead`.
        """
        process.dead = True
        process.backlog = None
        for task in list(process.tasks):
            task.close()
        process.tasks.clear()


class Wake:
    """Resumes one waiting task with a result. Only the first call has an effect."""

    __slots__ = ("task",)

    def __init__(self, task: Task) -> None:
        if task.process.dead:
            raise Dead
        self.task: Task | None = task
        task.wake = self

    def __call__(self, outcome: Any) -> None:
        task = self.task
        if task is not None:
            self.task = None
            task.step(outcome)


@types.coroutine
def suspended() -> Generator[None, Any, Any]:
    """Suspend the running task until it is woken.

    The task must first create a `Wake` callback. Calling ``wake(value)`` resumes the task, and this
    function then returns ``value``.
    """
    return (yield)


class Task:
    """A coroutine that runs in a simulated process."""

    __slots__ = ("_coroutine", "_scheduler", "done", "joined", "local_values", "process", "wake")

    def __init__(self, scheduler: Scheduler, process: Process, coroutine: Coroutine[Any, Any, Any]) -> None:
        self._scheduler = scheduler
        self._coroutine = coroutine
        self.process = process
        self.local_values: dict[Any, Any] = {}
        self.done = False
        self.joined: Wake | None = None  # resumes the task that waits for the end of this one
        self.wake: Wake | None = None
        if process.dead:
            coroutine.close()
            return
        process.tasks[self] = None
        scheduler.at(scheduler.now, process, Wake(self), None)

    def step(self, outcome: Any) -> None:
        """Resume the coroutine with a result, until it waits again or ends."""
        scheduler = self._scheduler
        scheduler.running = self
        try:
            self._coroutine.send(outcome)
        except StopIteration:
            self._end()
        finally:
            scheduler.running = None

    def interrupt(self, error: BaseException) -> None:
        """Raise an error in the task at the point where it waits. Tasks that are done or dead are ignored."""
        if self.done or self.process.dead or self.wake is None:
            return
        self.wake.task = None
        scheduler = self._scheduler
        scheduler.running = self
        try:
            self._coroutine.throw(error)
        except StopIteration:
            self._end()
        finally:
            scheduler.running = None

    def _end(self) -> None:
        """Mark the task as done, and wake the task that waits for its end."""
        self.done = True
        self.local_values = {}  # their finalizers tell holdfast that the task has ended
        self.process.tasks.pop(self, None)
        if self.joined is not None:
            self._scheduler.at(self._scheduler.now, self.process, self.joined, None)

    def close(self) -> None:
        """End the coroutine, because its simulated process was killed."""
        self._scheduler.running = self
        try:
            self._coroutine.close()
        except Dead:
            pass
        finally:
            self._scheduler.running = None
