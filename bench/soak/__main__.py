"""Run the soak test: repeat lock operations on every engine, and fail if memory or other resources leak.

Start it with ``python -m bench.soak`` or `make soak`.
"""

import argparse
import itertools
import json
import sys
import threading
import time
import traceback
from collections.abc import Collection, Mapping
from concurrent.futures import Future, ThreadPoolExecutor, wait
from pathlib import Path

from holdfast.lab.servers import NotInstalled, aws

from ..common import machine
from .client import end_clients
from .measure import Soaked, soak
from .page import document, table
from .sites import STORES, serving
from .work import PARTS

PATIENCE_S = 10.0

HELD: Mapping[str, int] = {
    "memory": 20_000,
    "sqlite": 5_000,
    "redis": 20_000,
    "quorum": 2_000,
    "zookeeper": 2_000,
    "etcd": 4_000,
    "postgres": 5_000,
    "mysql": 500,
    "mongodb": 500,
    "kubernetes": 100,
    "consul": 200,
    "dynamodb": 200,
    "s3": 100,
}
"""For each engine, how many locks the soak test holds at once, unless --held is given."""

COUNT = 3_000
"""How many operations a workload performs, unless one of the following applies or --count is given."""

STORE_COUNT = 900
"""The same on a document store, whose operations cost far more. One leaked block for each is still beyond `LIMITS`."""

CLIENTS, STORE_CLIENTS = 300, 90
"""How many clients the workload "clients" opens. One entry or descriptor left by each is beyond `LIMITS`."""


def count_of(engine: str, part: str, held: int | None = None, count: int | None = None) -> int:
    """Return how many locks the workload "held" holds, or how many operations another one performs."""
    if part == "held":
        return held or HELD[engine]
    if part == "clients":
        return count or (STORE_CLIENTS if engine in STORES else CLIENTS)
    return count or (STORE_COUNT if engine in STORES else COUNT)


def _finished(runs: Collection[Future[Soaked]], interrupted: threading.Event) -> set[Future[Soaked]]:
    """Wait for the runs, and return those that were finished before any Ctrl-C, which stops the others."""
    try:
        return wait(runs).done
    except KeyboardInterrupt:
        interrupted.set()
        finished = {one for one in runs if one.done()}
        running = [one for one in runs if not one.cancel()]
        while wait(running, 0.1).not_done:
            end_clients()
        return finished


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="bench.soak",
        description="Hold locks, use names once, give up waits and open clients on each engine. Exits with 1 when "
        "something grows that should not, or a held lock is lost.",
    )
    parser.add_argument("--engine", action="append", choices=HELD, help="only this one (repeatable)")
    parser.add_argument("--part", action="append", choices=PARTS, help="only this one (repeatable)")
    parser.add_argument("--minutes", type=float, default=2.0, help="to hold the locks on each engine (2)")
    parser.add_argument("--held", type=int, help="locks of 15 s to hold on each engine (100 to 20,000)")
    parser.add_argument("--count", type=int, help="operations of each other part (90 to 3,000)")
    parser.add_argument("--jobs", type=int, default=4, help="parts to run side by side, each on its own server (4)")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write the results to this file, too")
    given = parser.parse_args()
    if min(given.minutes, given.jobs) <= 0 or min(given.held or 4, given.count or 3) < 3:
        parser.error("--minutes and --jobs are above 0, --held and --count are 3 or more")
    began = time.monotonic()

    def say(line: str) -> None:
        sys.stderr.write(f"  {time.monotonic() - began:5.0f} s  {line}\n")

    interrupted = threading.Event()

    def run(engine: str, part: str) -> Soaked:
        count = count_of(engine, part, given.held, given.count)
        say(f"{engine}: {part}, {count:,}")
        with serving(engine) as site:
            found = soak(site, PARTS[part], count, hold_s=60 * given.minutes, patience_s=PATIENCE_S)
        for problem in () if interrupted.is_set() else found.problems:
            say(f"FAILED {engine}, {part}: {problem}")
        return found

    with aws.local_credentials(), ThreadPoolExecutor(given.jobs) as threads:
        pairs = itertools.product(dict.fromkeys(given.engine or HELD), dict.fromkeys(given.part or PARTS))
        runs = {pair: threads.submit(run, *pair) for pair in pairs}
        finished = _finished(runs.values(), interrupted)
    results: dict[tuple[str, str], Soaked] = {}
    left_out: list[str] = []
    broken = False
    for (engine, part), one in runs.items():
        if one not in finished:
            continue
        if (error := one.exception()) is None:
            results[engine, part] = one.result()
        elif isinstance(error, NotInstalled):
            left_out.append(f"left out: {engine}, {part}: {error}")
        else:
            broken = True
            left_out.append(f"FAILED {engine}, {part}: {''.join(traceback.format_exception(error))}")
    if len(finished) < len(runs):
        left_out.append(f"interrupted; left out: {len(runs) - len(finished)} of {len(runs)} parts")
    print("\n".join([machine(), "", table(results), *left_out]))
    if given.json:
        given.json.write_text(json.dumps(document(results), indent=1) + "\n")
    return int(broken or any(one.problems for one in results.values()) or not results)


if __name__ == "__main__":
    sys.exit(main())
