"""`compat.RedisLock` beside redis-py's lock with its defaults, in one run: ``python -m bench.locks.redis_lock``.

The two take turns in each round, so other load on the machine affects both. Each figure is the median of the rounds.
"""

import argparse
import contextlib
import functools
import random
import statistics
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor

import redis
from redis.lock import Lock

from holdfast.compat import RedisLock
from holdfast.lab.bench.team import Team

from ..common import machine
from ..common.tables import table
from ..peers import engine
from .workloads import Contender

THEIRS = "redis-py, 0.1 s"
OURS = "compat.RedisLock"
PAIRS = 300

type Samples = dict[tuple[str, str], list[float]]
"""The figure of each round, by its title and the lock's name."""


def free_lock(url: str, rounds: int) -> Samples:
    samples: Samples = defaultdict(list)
    with contextlib.ExitStack() as stack:
        locks = {
            name: stack.enter_context(contextlib.closing(Contender("redis", name, url))) for name in (THEIRS, OURS)
        }
        for _ in range(10 * rounds):
            for name, lock in locks.items():
                started = time.perf_counter()
                for _ in range(PAIRS):
                    with lock:
                        pass
                samples["a free lock: µs to acquire and release", name].append(
                    (time.perf_counter() - started) / PAIRS * 1e6
                )
    return samples


def contests(url: str, sizes: list[int], rounds: int, seconds: float) -> Samples:
    samples: Samples = defaultdict(list)
    with Team(max(sizes)) as team:
        for size in sizes:
            for name in (THEIRS, OURS) * rounds:
                with team.contenders(size, functools.partial(Contender, "redis", name, url)) as crew:
                    crew.contest(seconds / 4, 0.0)
                    found = crew.contest(seconds, 0.0)
                samples[f"{size} processes: hand-overs/s", name].append(found.handovers_per_s)
                samples[f"{size} processes: longest wait, ms", name].append(found.wait_s(1.0) * 1000)
                samples[f"{size} processes: acquisitions/s", name].append(found.acquisitions_per_s)
    return samples


def count_acquisitions(client: redis.Redis, classes: list[type[Lock]], work_s: float, seconds: float) -> list[int]:
    """Run a thread for each class, which works for about ``work_s`` under the lock and as long without it."""
    name = f"shared:{time.time_ns()}"
    until = time.monotonic() + seconds

    def work(lock_class: type[Lock]) -> int:
        count = 0
        while time.monotonic() < until:
            with lock_class(client, name, timeout=30):
                count += time.monotonic() < until
                time.sleep(work_s * random.uniform(0.5, 1.5))
            time.sleep(work_s * random.uniform(0.5, 1.5))
        return count

    with ThreadPoolExecutor(len(classes)) as threads:
        return list(threads.map(work, classes))


def shares(url: str, seconds: float) -> Samples:
    """Measure what a caller of redis-py's class gets beside three callers of either class."""
    with redis.Redis.from_url(url) as client, ThreadPoolExecutor(6) as threads:
        runs = {
            (f"{work_ms} ms of work: % for one redis-py caller of four", name): threads.submit(
                count_acquisitions, client, [Lock, others, others, others], work_ms / 1000, seconds
            )
            for work_ms in (2, 20, 200)
            for name, others in ((THEIRS, Lock), (OURS, RedisLock))
        }
    return {row: [100 * run.result()[0] / sum(run.result())] for row, run in runs.items()}


def commands(url: str, seconds: float) -> Samples:
    """Count the server's commands, including those inside scripts."""
    samples: Samples = {}
    with redis.Redis.from_url(url) as client:
        for name, lock_class in ((THEIRS, Lock), (OURS, RedisLock)):
            client.config_resetstat()
            acquisitions = sum(count_acquisitions(client, [lock_class] * 8, 0.001, seconds))
            total = client.info("stats")["total_commands_processed"]
            samples["8 threads: commands for each acquisition", name] = [total / acquisitions]
    return samples


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="bench.locks.redis_lock", description="Compare RedisLock with redis-py's lock."
    )
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=3.0, help="the length of one contest")
    parser.add_argument("--processes", type=int, nargs="+", default=[8, 32])
    options = parser.parse_args()
    with engine("redis").serve() as url:
        samples = free_lock(url, options.rounds) | contests(url, options.processes, options.rounds, options.seconds)
        samples |= shares(url, 10 * options.seconds) | commands(url, options.seconds)
    rows = []
    for title in dict.fromkeys(title for title, _ in samples):
        theirs = statistics.median(samples[title, THEIRS])
        ours = statistics.median(samples[title, OURS])
        rows.append([title, f"{theirs:,.0f}", f"{ours:,.0f}", f"{ours / theirs:.2f}"])
    print(machine(), table(["", "redis-py", "RedisLock", "ratio"], rows), sep="\n\n")


if __name__ == "__main__":
    main()
