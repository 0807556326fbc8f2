"""Measure the sale, and write its figures into bench/results/rush.md. ``make generate`` copies them to the READMEs.

``--quick`` runs one round, and writes nothing. ``--part pairs`` compares ``max_waiters`` with a bound by hand.
"""

import sys

from ...common import parts
from . import page, plan

BENCH = parts.Bench(
    "rush-sale",
    "python -m bench flash-sale",
    {
        page.PART: lambda options: plan.run(plan.SHOPS, 1 if options.quick else plan.ROUNDS),
        page.PAIRS: lambda options: plan.run(plan.PAIRED_SHOPS, 1 if options.quick else plan.PAIRED_ROUNDS),
    },
    page.report,
    page.publish,
    lambda: parts.versions("fastapi", "uvicorn", "uvloop", "httptools", "redis", "psycopg", "psycopg-pool"),
    extras=[page.PAIRS],
)


def main() -> int:
    plan.allow_connections()
    return parts.run(BENCH, parts.parser(BENCH).parse_args())


if __name__ == "__main__":
    sys.exit(main())
