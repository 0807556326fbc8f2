"""Measure PostgreSQL's contests with commits that take 2 ms: ``python -m bench.locks.slow_commits``.

An enter that holds the lock's row while its commit is flushed delays the release, which ``fsync = off`` hides.
It takes about 90 seconds. With ``--publish``, it writes only its own table of bench/results/locks.md.
"""

import argparse
import statistics
import time
from contextlib import AbstractContextManager

from holdfast.lab.servers.postgres import PostgresServer

from ..common import machine, pages
from ..common.parts import Origin, say
from ..common.tables import table
from ..peers import engine, served
from ..peers.postgres import executing
from .page import CONTEST_COLUMNS
from .report import brief, median
from .workloads import Effort, contests

PLACE = "slow-commits"
DELAY_S = 0.002
LOCKS = ("holdfast", "holdfast, synchronous_commit = off", "advisory lock")


def serve() -> AbstractContextManager[str]:
    """Start a server that sleeps before each flush of its log, and yield its URL."""
    # PostgreSQL ignores `commit_delay` without `fsync`, or with fewer other transactions than `commit_siblings`.
    settings = (f"commit_delay={round(DELAY_S * 1e6)}", "commit_siblings=0")
    return served(lambda folder: PostgresServer(folder, *settings, fsync=True))


def commit_s(url: str, *, at_least_s: float) -> float:
    """Return the median time of a write with its commit. Raises `RuntimeError` if it is below ``at_least_s``."""
    times = []
    with executing(url) as ask:
        ask("CREATE TABLE IF NOT EXISTS commits ()")
        for _ in range(100):
            started = time.perf_counter()
            ask("INSERT INTO commits DEFAULT VALUES")
            times.append(time.perf_counter() - started)
    took_s = statistics.median(times)
    if took_s < at_least_s:
        raise RuntimeError(f"a commit takes only {brief(took_s * 1e3)} ms, so the server does not delay it")
    return took_s


def _fail(why: str) -> None:
    raise RuntimeError(why)


def measure(effort: Effort) -> str:
    """Return the table of the contests, after a line that says what a commit took."""
    # Counting the server's statements would only lengthen the run.
    of = engine("postgres_disk")._replace(counter=None, compares_queues=False)
    with serve() as url:
        version = of.version(url)
        delayed_s = commit_s(url, at_least_s=DELAY_S)
        plain_s = commit_s(f"{url}?options=-ccommit_delay%3D0", at_least_s=0)
        found = contests(of, {of.name: url}, [of.peer(name) for name in LOCKS], effort, say, _fail)
    columns = {head: (contest, figure) for head, (contest, figure) in CONTEST_COLUMNS.items() if contest in found}
    rows = [[name, *(median(found[contest][name], figure) for contest, figure in columns.values())] for name in LOCKS]
    return (
        f"{version}. A bare `INSERT` takes {brief(delayed_s * 1e3)} ms, and {brief(plain_s * 1e3)} ms without the "
        f"delay. Rounds: {effort.rounds} of {effort.seconds:g} s.\n\n{table(['', *columns], rows)}"
    )


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench.locks.slow_commits", description="Measure with commits of 2 ms.")
    parser.add_argument("--publish", action="store_true", help="write the table of bench/results/locks.md")
    options = parser.parse_args()
    block = f"{measure(Effort())}\n{Origin('python -m bench.locks.slow_commits --publish', machine())}"
    print(block)
    if options.publish:
        pages.write("locks", {PLACE: block}, owns=lambda place: place == PLACE)


if __name__ == "__main__":
    main()
