"""Time locks whose names are used once, such as ``order:4711``: ``python -m bench.locks.new_names redis``.

All locks take turns in many short rounds, and a ratio is the median of the rounds' ratios. So it repeats within a
tenth, although the speed of a shared machine changes from one second to the next.
"""

import argparse
import asyncio
import contextlib
import functools
import itertools
import math
import statistics
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from typing import Any

from ..common import in_turns, server_time
from ..common.tables import table
from ..peers import ENGINES, Engine, Peer, engine
from .report import brief, ratio
from .workloads import Effort, Figures

TASKS = 100
STAYS = "bytes that stay"
ROUND_S = 0.025
"""How long each lock runs in a round, roughly."""
WARM_UP_S = 0.5

_NAMES = map("order:{}".format, itertools.count(1_000_000))

type Run = Callable[[int], None]
"""Acquires and releases so many locks, each with a new name."""


def section(of: Engine, url: str, rounds: int) -> list[str]:
    """Measure the engine's ``by_name`` locks, and return the tables: one lock at a time, and many tasks at once."""
    parts = []
    for tasks, found in measure_all(of, url, rounds).items():
        if found:
            title = "one at a time" if tasks == 1 else f"{tasks} tasks"
            parts += [f"### A new name for each lock, {title}\n", _table(found)]
    return parts


def measure_all(of: Engine, url: str, rounds: int) -> dict[int, dict[str, Figures]]:
    """Return the figures of the engine's ``by_name`` locks, by the number of tasks."""
    on_loop = [peer for peer in of.by_name if peer.api == "asyncio"]
    if all(peer.ours for peer in on_loop):  # there is nothing to compare them with
        on_loop = []
    long_rounds = math.ceil(rounds / 3)  # each task takes several locks in a round, which is longer than `ROUND_S`
    return {1: measure(of, url, list(of.by_name), 1, rounds), TASKS: measure(of, url, on_loop, TASKS, long_rounds)}


def measure(of: Engine, url: str, peers: list[Peer], tasks: int, rounds: int) -> dict[str, Figures]:
    """Return the figures of each lock. Times are for one acquire and release."""
    found: dict[str, Figures] = {peer.name: defaultdict(list) for peer in peers}
    with contextlib.ExitStack() as stack:
        runs = {peer.name: stack.enter_context(_running(peer, url, tasks)) for peer in peers}
        counts = {name: _warm_up(run, tasks) for name, run in runs.items()}
        sent = {name: _commands(of, url, run, tasks) for name, run in runs.items()}
        for number in range(rounds):
            for name, run in in_turns(runs, number):
                for figure, value in _round(of, url, run, counts[name], sent[name]).items():
                    found[name][figure].append(value)
        # This comes last, since asking for the size may disturb a server.
        for name, run in runs.items() if of.used_bytes else ():
            found[name][STAYS] = [_staying(of, url, run, 4 * counts[name]) for _ in range(min(rounds, 3))]
    return found


def _warm_up(run: Run, tasks: int) -> int:
    """Run a lock until its speed has settled, and return how many pairs fill a round."""
    times_s: list[float] = []
    while sum(times_s) < WARM_UP_S:
        started = time.perf_counter()
        run(3 * tasks)
        times_s.append(time.perf_counter() - started)
    return tasks * max(3, int(3 * ROUND_S / statistics.median(times_s)))


def _commands(of: Engine, url: str, run: Run, count: int) -> Counter[str]:
    if of.counter is None or of.command_times is None:
        return Counter()
    with of.counter(url) as end:
        run(count)
        sent = end()
    return Counter({name: sent[name] / count for name in sent})  # type: ignore[misc]


def _round(of: Engine, url: str, run: Run, count: int, sent: Counter[str]) -> dict[str, float]:
    before = server_time.at_start(url, of.command_times)
    started, cpu_s = time.perf_counter(), time.process_time()
    run(count)
    return {
        "pairs/s": count / (time.perf_counter() - started),
        "CPU µs": (time.process_time() - cpu_s) / count * 1e6,
        **server_time.spent(before, server_time.at_end(url, of.command_times), sent, count),
    }


def _staying(of: Engine, url: str, run: Run, count: int) -> float:
    assert of.used_bytes
    used = of.used_bytes(url)
    run(count)
    return max(0, of.used_bytes(url) - used) / count


@contextlib.contextmanager
def _running(peer: Peer, url: str, tasks: int) -> Iterator[Run]:
    if peer.api == "threads":
        with peer.make(url) as lock_of:
            yield functools.partial(_in_turn, lock_of)
        return
    with asyncio.Runner() as runner:
        made = peer.make(url)
        lock_of = runner.run(made.__aenter__())
        yield lambda count: runner.run(_in_tasks(lock_of, tasks, count))
        runner.run(made.__aexit__(None, None, None))


def _in_turn(lock_of: Callable[[str], Any], count: int) -> None:
    for name in itertools.islice(_NAMES, count):
        with lock_of(name):
            pass


async def _in_tasks(lock_of: Callable[[str], Any], tasks: int, count: int) -> None:
    async def work() -> None:
        for name in itertools.islice(_NAMES, count // tasks):
            async with lock_of(name):
                pass

    await asyncio.gather(*(work() for _ in range(tasks)))


def _table(found: dict[str, Figures]) -> str:
    """Format the medians. In brackets is the ratio to the first row, taken within each round."""
    first = next(iter(found.values()))

    def cell(row: Figures, figure: str) -> str:
        median = brief(statistics.median(row[figure]))
        if row is first or figure == STAYS:
            return median
        return f"{median} ({brief(ratio(row[figure], first[figure]).median)})"

    rows = [[name, *(cell(row, figure) for figure in first)] for name, row in found.items()]
    return table(["", *first], rows)


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench.locks.new_names", description="Time locks whose names are used once.")
    parser.add_argument("engine", choices=ENGINES)
    parser.add_argument("--rounds", type=int, default=Effort().name_rounds)
    options = parser.parse_args()
    of = engine(options.engine)
    with of.serve() as url:
        print("\n".join(section(of, url, options.rounds)))


if __name__ == "__main__":
    main()
