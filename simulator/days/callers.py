"""Runs blocking programs side by side in virtual time.

A blocking call cannot be suspended as a task can, so each program has a thread. Only one thread runs at any moment, and
the scheduler chooses which. So a seed repeats its run.
"""

import math
from collections.abc import Callable, Coroutine, Sequence
from concurrent.futures import Future
from threading import Semaphore, Thread
from typing import Any

from ..scheduler import Dead, Process, Scheduler, Task


class Caller:
    """A program and its thread, which runs only while the scheduler's thread waits in `proceed`."""

    def __init__(self, scheduler: Scheduler, program: Callable[[], None], resume: Callable[[Caller], None]) -> None:
        self.has_ended = False
        self.error: BaseException | None = None
        self._scheduler = scheduler
        self._resume = resume
        self._is_abandoned = False
        self._may_run = Semaphore(0)
        self._has_stopped = Semaphore(0)
        self._thread = Thread(target=self._run, args=(program,), daemon=True)
        self._thread.start()

    def proceed(self) -> None:
        """Let the program run until it waits or ends."""
        self._may_run.release()
        self._has_stopped.acquire()

    def close(self) -> None:
        """End the thread. A program that has not ended gets `Dead` where it waits."""
        self._is_abandoned = True
        while not self.has_ended:
            self.proceed()
        self._thread.join()

    def wait_for[T](self, process: Process, work: Coroutine[Any, Any, T]) -> T:
        """Block the program until a task of ``process`` has done ``work``, and return the result."""
        outcome: Future[T] = Future()

        async def run() -> None:
            try:
                outcome.set_result(await work)
            except Exception as error:
                outcome.set_exception(error)
            # The program must not run inside this task.
            self._scheduler.at(self._scheduler.now, None, self._resume, self)

        Task(self._scheduler, process, run())
        self._has_stopped.release()
        self._wait_for_turn()
        return outcome.result()

    def _run(self, program: Callable[[], None]) -> None:
        try:
            self._wait_for_turn()
            program()
        except BaseException as error:
            self.error = error
        self.has_ended = True
        self._has_stopped.release()

    def _wait_for_turn(self) -> None:
        self._may_run.acquire()
        if self._is_abandoned:
            raise Dead


class Callers:
    """The programs that run side by side on one scheduler."""

    def __init__(self, scheduler: Scheduler) -> None:
        self.current: Caller | None = None
        """The caller whose thread runs now. None in the scheduler's thread."""
        self._scheduler = scheduler
        self._callers: list[Caller] = []

    def run(self, programs: Sequence[Callable[[], None]]) -> None:
        """Run the scheduler until all ``programs`` have ended, or raise the first error of one."""
        scheduler = self._scheduler
        self._callers = [Caller(scheduler, program, self._resume) for program in programs]
        for caller in self._callers:
            scheduler.at(scheduler.now, None, self._resume, caller)
        scheduler.stopped = False
        try:
            scheduler.run(math.inf)
        finally:
            for caller in self._callers:
                self.current = caller
                caller.close()
            self.current = None

    def _resume(self, caller: Caller) -> None:
        self.current = caller
        caller.proceed()
        self.current = None
        if caller.error is not None:
            raise caller.error
        self._scheduler.stopped = all(other.has_ended for other in self._callers)
