"""Worker processes that compete for one lock. They end with the process that started them."""

import contextlib
import multiprocessing
import os
import time
from collections.abc import Generator, Sequence
from multiprocessing import connection
from multiprocessing.connection import Connection
from types import TracebackType
from typing import Any, Self, cast

from ...errors import HoldfastError
from .contender import Make
from .contest import Contest, Idle
from .worker import HANDOVERS, LAST, STOP, interrupts_held_back, work

PATIENCE_S = 120.0
"""How many seconds to wait for the benchmark's worker processes to reply, before the benchmark fails."""
SETTLE_S = 0.2
"""A fixed delay, in seconds, before a measurement starts. It gives all worker processes
time to join the lock's queue.
"""


class Team:
    """Worker processes for a benchmark in which some of them compete for a lock."""

    def __init__(self, size: int) -> None:
        self._context = multiprocessing.get_context("spawn")
        self._shared = self._context.RawArray("q", 3)
        self._pipes: list[Connection] = []
        self._workers: list[Any] = []
        self._size = size

    def __enter__(self) -> Self:
        try:
            with interrupts_held_back():
                # The workers start with SIGINT, SIGTERM and SIGHUP blocked, because this process ends the workers
                # itself. Once it is running, a worker unblocks only SIGTERM.
                for number in range(self._size):
                    self._start(number)
            _answers(self._pipes)
        except BaseException:
            self.close()
            raise
        return self

    def _start(self, number: int) -> None:
        ours, theirs = self._context.Pipe()
        worker = self._context.Process(target=work, args=(number, theirs, self._shared, os.getpid()), daemon=True)
        self._pipes.append(ours)
        worker.start()
        self._workers.append(worker)
        theirs.close()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """End all worker processes, even if they are busy."""
        for pipe in self._pipes:
            pipe.close()
        for worker in self._workers:
            worker.terminate()
        for worker in self._workers:
            worker.join(5)
            if worker.is_alive():
                worker.kill()
                worker.join()

    @contextlib.contextmanager
    def contenders(self, number: int, make: Make) -> Generator[ContenderCrew]:
        """Prepare ``number`` of the benchmark's worker processes to compete for a lock. Yield an object that controls
        them during the ``with`` block.

        Each process calls the factory ``make`` to create its lock object.
        """
        pipes = self._pipes[:number]
        _command(pipes, make)
        yield ContenderCrew(pipes, self._shared, make)
        _command(pipes, "finish")


class ContenderCrew:
    """Worker processes that compete for one lock in a benchmark."""

    def __init__(self, pipes: Sequence[Connection], shared: Any, make: Make) -> None:
        self._pipes = pipes
        self._shared = shared
        self._make = make

    def contest(self, seconds: float, inside_s: float) -> Contest:
        """Let all worker processes compete for the benchmark's lock for ``seconds`` seconds,
        and return the measurements.

        Each time that a worker gets the lock, it holds it for ``inside_s`` seconds.
        """
        shared = self._shared
        shared[LAST] = -1
        shared[HANDOVERS] = 0
        shared[STOP] = 0
        started = time.perf_counter()
        for pipe in self._pipes:
            pipe.send(("contest", inside_s))
        connection.wait(self._pipes, seconds)
        in_time = shared[HANDOVERS]
        elapsed = time.perf_counter() - started
        shared[STOP] = 1
        shares = _answers(self._pipes)
        return Contest(
            seconds=elapsed,
            handovers_in_time=in_time,
            handovers=shared[HANDOVERS],
            waits=[waits for waits, _, _ in shares],
            cpu_s=sum(cpu_s for _, cpu_s, _ in shares),
            calls=sum(calls for _, _, calls in shares),
        )

    def idle(self, seconds: float) -> Idle:
        """Measure the cost of waiting for a lock: hold the lock for ``seconds`` while the benchmark's workers wait for
        it. Return their total CPU usage and request rate.
        """
        waiters = self._pipes[1:]
        lock = self._make()
        try:
            with lock:
                samples = _command(waiters, "wait", SETTLE_S, seconds)
            _answers(waiters)
        finally:
            lock.close()
        return Idle(
            cpu_share=sum(cpu_s / elapsed for elapsed, cpu_s, _ in samples),
            calls_per_s=sum(calls / elapsed for elapsed, _, calls in samples),
        )


def _command(pipes: Sequence[Connection], *command: Any) -> list[Any]:
    """Send a command to each of the benchmark's worker processes, and return their replies.

    ``pipes`` has one connection per worker. The remaining arguments are the command's name and parameters.
    """
    for pipe in pipes:
        pipe.send(command)
    return _answers(pipes)


def _answers(pipes: Sequence[Connection]) -> list[Any]:
    """Wait for one answer from each worker process. Raises the first error that a worker reports."""
    answers: dict[Any, Any] = {}
    until = time.monotonic() + PATIENCE_S
    while len(answers) < len(pipes):
        missing = [pipe for pipe in pipes if pipe not in answers]
        ready = connection.wait(missing, max(0.0, until - time.monotonic()))
        if not ready:
            raise HoldfastError(f"{len(missing)} of {len(pipes)} workers did not answer within {PATIENCE_S:g} s")
        for pipe in ready:
            try:
                answer = cast(Connection, pipe).recv()
            except EOFError, OSError:
                raise HoldfastError("a worker process ended in the middle of its work") from None
            if isinstance(answer, BaseException):
                raise answer
            answers[pipe] = answer
    return [answers[pipe] for pipe in pipes]
