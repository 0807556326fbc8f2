"""Measure the key-value store beside its peers: ``python -m bench store``.

A full run writes bench/results/store.md. `bench.common.parts` has the options.
"""

import argparse
import functools
import sys

from ..common import parts
from . import clients, deaths, django_cache, growth, page, speed

QUICK = {"rounds": 3, "seconds": 12.0, "keys": 2000, "bulk": 20_000}
DEATHS = {
    f"deaths-{word}-{name}": (name, how)
    for word, how in (("killed", deaths.KILLED), ("stopped", deaths.STOPPED))
    for name in clients.KINDS
}


def _death(name: str, how: str, options: argparse.Namespace) -> deaths.Outage:
    return deaths.measure(clients.KINDS[name], how, options.seconds)


def _growth(options: argparse.Namespace) -> growth.Growth:
    return growth.measure(options.keys, loaded=True, quiet_s=min(growth.QUIET_S, options.seconds))


def _found(results: parts.Results) -> page.Found:
    died = {key: results[part] for part, key in DEATHS.items() if part in results}
    return page.Found(results.get("speed"), died, results.get("growth"), results.get("bulk"))


def _report(results: parts.Results) -> str:
    django = [django_cache.report(results["django"])] if "django" in results else []
    return "\n".join([*django, page.report(_found(results))])


def _publish(results: parts.Results, origin: parts.Origin) -> None:
    page.publish(_found(results), origin)
    django_cache.publish(results["django"], origin)


BENCH = parts.Bench(
    "store",
    "python -m bench store",
    {
        "speed": lambda options: speed.measure(options.rounds),
        **{part: functools.partial(_death, *key) for part, key in DEATHS.items()},
        "growth": _growth,
        "bulk": lambda options: growth.measure(options.bulk, loaded=False, effort=1.0),
        "django": lambda options: django_cache.measure(django_cache.QUICK if options.quick else django_cache.FULL),
    },
    _report,
    _publish,
    lambda: parts.versions(*django_cache.LIBRARIES, "pymemcache"),
)


def main() -> int:
    parser = parts.parser(BENCH)
    parser.add_argument("--rounds", type=int, default=speed.ROUNDS, help="of speed (%(default)s)")
    parser.add_argument("--seconds", type=float, default=deaths.LOAD_S, help="of load around a death (%(default)s)")
    parser.add_argument("--keys", type=int, default=50_000, help="while a node is added under load (%(default)s)")
    parser.add_argument("--bulk", type=int, default=200_000, help="keys to import, scan and move (%(default)s)")
    if parser.parse_args().quick:
        parser.set_defaults(**QUICK)
    return parts.run(BENCH, parser.parse_args())


if __name__ == "__main__":
    sys.exit(main())
