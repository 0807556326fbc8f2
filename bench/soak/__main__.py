"""Run the soak test: repeat lock operations on every engine, and fail if memory or other resources leak.

Start it with ``python -m bench.soak`` or `make soak`.
"""

from __future__ import annotations

import argparse
import itertools
import json
import sys
import time
from collections.abc import Mapping
from pathlib import Path

from holdfast.lab.servers import NotInstalled

from ..common import machine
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

COUNTS: Mapping[str, int] = {
    "names": 3_000,
    "aio-names": 3_000,
    "timeouts": 3_000,
    "cancellations": 3_000,
    "clients": 300,
}
"""How many operations each workload of the soak test performs, unless --count is given."""

CYCLE: Mapping[str, int] = dict.fromkeys(("zookeeper", "etcd", *STORES), 3 * 4096)
"""For these engines, the number of lock names in a soak test is rounded up to a multiple of this value.

Their clients cache up to 4,096 lock names and then start over. The test compares memory usage after a third of the
names and after all of them. The rounding makes the cache equally full at both points.
"""


def count_of(engine: str, part: str, held: int | None, count: int | None) -> int:
    """Return how many operations the soak test's workload ``part`` should perform on the lock ``engine``.

    For the workload "held", this is the number of locks to hold, and ``held`` overrides the default. For all others,
    ``count`` overrides it. The result may be rounded up, as `CYCLE` explains.
    """
    if part == "held":
        return held or HELD[engine]
    wanted = count or COUNTS[part]
    cycle = CYCLE.get(engine, 1) if PARTS[part].names else 1
    return -(-wanted // cycle) * cycle


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="bench.soak",
        description="Hold locks, use names once, give up waits and open clients on each engine. Exits with 1 when "
        "something grows that should not, or a held lock is lost.",
    )
    parser.add_argument("--engine", action="append", choices=HELD, help="only this one (repeatable)")
    parser.add_argument("--part", action="append", choices=PARTS, help="only this one (repeatable)")
    parser.add_argument("--minutes", type=float, default=2.0, help="to hold the locks on each engine (2)")
    parser.add_argument("--held", type=int, help="locks of 15 s to hold on each engine (some thousands)")
    parser.add_argument("--count", type=int, help="operations of each other part (some thousands)")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write the results to this file, too")
    given = parser.parse_args()
    if given.minutes <= 0 or min(given.held or 4, given.count or 3) < 3:
        parser.error("--minutes is above 0, --held and --count are 3 or more")
    began = time.monotonic()

    def say(line: str) -> None:
        print(f"  {time.monotonic() - began:5.0f} s  {line}", file=sys.stderr, flush=True)

    results: dict[tuple[str, str], Soaked] = {}
    left_out: list[str] = []
    for engine, part in itertools.product(given.engine or HELD, given.part or PARTS):
        count = count_of(engine, part, given.held, given.count)
        say(f"{engine}: {part}, {count:,}")
        try:
            with serving(engine) as site:
                found = soak(site, PARTS[part], count, hold_s=60 * given.minutes, patience_s=PATIENCE_S)
        except NotInstalled as missing:
            left_out.append(f"left out: {engine}, {part}: {missing}")
        except KeyboardInterrupt:
            left_out.append(f"interrupted at {engine}, {part}; left out: all that comes after")
            break
        else:
            results[engine, part] = found
            for problem in found.problems:
                say(f"FAILED: {problem}")
    print("\n".join([machine(), "", table(results), *left_out]))
    if given.json:
        given.json.write_text(json.dumps(document(results), indent=1) + "\n")
    return int(any(one.problems for one in results.values()) or not results)


if __name__ == "__main__":
    sys.exit(main())
