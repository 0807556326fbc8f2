"""Helpers for comparing the speed of very fast functions on a busy machine.

They measure the thread's CPU time in many short rounds. In each round, every function runs once. Two functions are
compared only within a round, where other load on the machine slows both alike.
"""

import gc
import statistics
import tracemalloc
from collections.abc import Callable, Mapping, Sequence
from itertools import cycle, islice
from time import thread_time_ns
from typing import NamedTuple

ROUNDS = 41
ROUND_NS = 3_000_000

type Batch = tuple[Callable[[], object], int]
"""A function to be timed, and the number of operations, such as key lookups, that one call of it performs."""


class Times(dict[str, list[float]]):
    """Benchmark timings: for each function's name, its nanoseconds per operation in every round.

    A round runs each function once. Compare only timings from the same round.
    """

    def least(self, name: str) -> float:
        """Return the shortest time measured for the function ``name``, in nanoseconds per operation."""
        return min(self[name])

    def ratio(self, name: str, base: str) -> Ratio:
        """Divide the time of the function ``name`` by that of ``base`` in each benchmark round. Return the median and
        quartiles of those ratios.
        """
        ratios = sorted(one / other for one, other in zip(self[name], self[base], strict=True))
        low, _, high = statistics.quantiles(ratios, n=4) if len(ratios) > 1 else ratios * 3
        return Ratio(statistics.median(ratios), low, high)


class Ratio(NamedTuple):
    """How many times as long one function takes as another: the median and the lower and upper quartiles
    over repeated measurements.
    """

    median: float
    low: float
    high: float

    def __str__(self) -> str:
        return f"{self.median:.2f} ({self.low:.2f} … {self.high:.2f})"


def one_by_one(call: Callable[[str], object], keys: Sequence[str]) -> Batch:
    """Return a function that loops over ``keys`` and calls ``call`` with each, together with the
    number of calls that it makes.

    That number is chosen to make the loop take about `ROUND_NS` nanoseconds. Keys are repeated if there are too few.
    """

    def batch_of(count: int) -> Batch:
        chosen = list(islice(cycle(keys), count))

        def run() -> None:
            for key in chosen:
                call(key)

        return run, count

    run, count = batch_of(50)
    run()
    started = thread_time_ns()
    run()
    each = max(1.0, (thread_time_ns() - started) / count)
    return batch_of(min(100_000, max(50, int(ROUND_NS / each))))


def interleaved(batches: Mapping[str, Batch], *, rounds: int = ROUNDS) -> Times:
    """Time the functions in ``batches`` for ``rounds`` rounds, calling each once per round. Each is first
    called once more to warm up.
    """
    times = Times({name: [] for name in batches})
    for run, _ in batches.values():
        run()
    gc.collect()
    gc.disable()  # a garbage collection would add to the time of whichever function is running
    try:
        for _ in range(rounds):
            for name, (run, count) in batches.items():
                started = thread_time_ns()
                run()
                times[name].append((thread_time_ns() - started) / count)
    finally:
        gc.enable()
    return times


def least_ms(call: Callable[[], object], rounds: int) -> float:
    """Run ``call`` ``rounds`` times, and return the CPU time of the fastest run in milliseconds."""
    spent = []
    for _ in range(rounds):
        gc.collect()
        started = thread_time_ns()
        call()
        spent.append((thread_time_ns() - started) / 1e6)
    return min(spent)


def traced[Made](make: Callable[[], Made]) -> tuple[Made, int]:
    """Call ``make``, and return its result and the bytes of memory that the result uses."""
    gc.collect()
    tracemalloc.start()
    made = make()
    gc.collect()
    memory, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    return made, memory
