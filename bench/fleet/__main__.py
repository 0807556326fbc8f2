"""Measure a fleet of ten processes: ``python -m bench fleet``.

A full run writes bench/results/fleet.md. The storms run only with ``--part storm``.
`bench.common.parts` has the options.
"""

import argparse
import functools
import sys

from ..common import pages, parts
from . import elections, page, peers, sale, sharing, storm
from .engines import ENGINES

MEMBERS, COUNT = 10, 1000
SALES = ("redis", "postgres", "sqlite")
"""The engines on which a dead worker's leases end soon enough for a sale with a kill every second."""
STORMS = ("redis", "sqlite")


def _elections(name: str, options: argparse.Namespace) -> elections.Election:
    sizes = (3, 5) if options.quick else (elections.KILLS, elections.RESIGNATIONS)
    with ENGINES[name].serve() as url:
        return elections.measure(ENGINES[name], url, MEMBERS, *sizes)


def _partitions(name: str, options: argparse.Namespace) -> dict[str, list[sharing.Round]]:
    """Return the rounds of each library. The libraries take turns, each time on a new server."""
    found: dict[str, list[sharing.Round]] = {kind: [] for kind in ("owner", *peers.ON.get(name, ()))}
    for _ in range(1 if options.quick else options.rounds):
        for kind, some in found.items():
            with ENGINES[name].serve() as url:
                some.append(sharing.measure(ENGINES[name], url, kind, MEMBERS, COUNT, page.SHARING_TTL_S))
    return found


def _sale(name: str, options: argparse.Namespace) -> sale.Sale:
    with ENGINES[name].serve() as url:
        return sale.measure(url, sale.ORDERS // 5 if options.quick else sale.ORDERS)


def _storm(name: str, options: argparse.Namespace) -> storm.Storm:
    return storm.measure(name, 1 if options.quick else options.minutes)


KINDS = {
    "elections": (_elections, ENGINES),
    "partitions": (_partitions, ENGINES),
    "sale": (_sale, SALES),
    "storm": (_storm, STORMS),
}


def _found(results: parts.Results) -> page.Found:
    def of(kind: str) -> parts.Results:
        return {name: results[f"{kind}-{name}"] for name in ENGINES if f"{kind}-{name}" in results}

    return page.Found(*map(of, KINDS))


BENCH = parts.Bench(
    "fleet",
    "python -m bench fleet",
    {f"{kind}-{name}": functools.partial(part, name) for kind, (part, names) in KINDS.items() for name in names},
    lambda results: page.report(_found(results)),
    lambda results, origin: pages.write("fleet", page.blocks(_found(results), origin)),
    lambda: parts.versions("kazoo", "tooz", "redis", "psycopg"),
    extras=[f"storm-{name}" for name in STORMS],
)


def main() -> int:
    parser = parts.parser(BENCH)
    parser.add_argument("--rounds", type=int, default=2, help="of partitions (2)")
    parser.add_argument("--minutes", type=float, default=10.0, help="of storm on each engine (10)")
    return parts.run(BENCH, parser.parse_args())


if __name__ == "__main__":
    sys.exit(main())
