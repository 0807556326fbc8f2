"""Measure locks under overload: ``python -m bench rush``.

A full run writes bench/results/rush.md and its picture. ``--quick`` runs fewer spikes, not shorter ones, because a
lock only jams after the first timeouts. `bench.common.parts` has the options.
"""

import argparse
import resource
import sys
from collections.abc import Callable, Iterator

from ..common import parts
from . import page, plan
from .engines import ENGINES, RushEngine

KINDS_ON = ("redis", "postgres")
"""The other engines' kinds run only with ``--part``, so that a full run stays within ten minutes."""
PRODUCTION_ON = ("redis", "postgres", "zookeeper")
OPEN_FILES = 10_000


def _parts(engine: RushEngine) -> Iterator[tuple[str, Callable[[argparse.Namespace], object]]]:
    yield "locks", lambda options: plan.locks(engine, options.quick)
    yield "production", lambda options: plan.production(engine)
    if engine.peers:
        yield "peers", lambda options: plan.peers(engine, options.quick)
    yield "kinds", lambda options: plan.kinds(engine)
    if engine.server is not None:
        yield "trips", lambda options: plan.trips(engine)


BENCH = parts.Bench(
    "rush",
    "python -m bench rush",
    {f"{kind}-{name}": part for name, engine in ENGINES.items() for kind, part in _parts(engine)},
    page.report,
    page.publish,
    lambda: parts.versions("redis", "kazoo", "psycopg", "psycopg-pool", "pymysql", "pymongo"),
    extras=[
        *(f"kinds-{name}" for name in ENGINES if name not in KINDS_ON),
        *(f"production-{name}" for name in ENGINES if name not in PRODUCTION_ON),
    ],
)


def main() -> int:
    # redis-py opens a connection for each caller that has a request under way.
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(OPEN_FILES, hard)), hard))
    return parts.run(BENCH, parts.parser(BENCH).parse_args())


if __name__ == "__main__":
    sys.exit(main())
