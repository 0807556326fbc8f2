"""Compare a sale with group commit: ``python -m bench batched-sale``.

A full run writes bench/results/batched_sale.md. A fault or an error of any subject fails its part, and thereby the run.
`bench.common.parts` has the options that all benches share.
"""

import argparse
import dataclasses
import functools
import sys
from collections.abc import Callable, Iterator, Sequence

from ..common import parts
from ..rush.sale.plan import allow_connections
from . import page, plan
from .plan import Cell, Choice

QUICK = Choice(callers=128, rounds=1)


def _measure(part: Callable[[str, Choice], Iterator[Cell]], engine: str, options: argparse.Namespace) -> list[Cell]:
    cells = []
    for cell in part(engine, dataclasses.replace(QUICK if options.quick else Choice(), **_chosen(options))):
        parts.say(f"  {cell.comparison.condition}")
        for title in cell.comparison.rounds:
            if faults := cell.faults(title):
                raise RuntimeError(f"{title} had faults or errors: {dict(faults)}")
        cells.append(cell)
    return cells


BENCH = parts.Bench(
    "batched-sale",
    "python -m bench batched-sale",
    {
        f"{name}-{engine}": functools.partial(_measure, part, engine)
        for name, part in (("sale", plan.sale), ("lone", plan.lone))
        for engine in ("redis", "zookeeper")
    },
    page.report,
    page.publish,
    lambda: parts.versions("redis", "hiredis", "kazoo", "fastapi", "uvicorn", "uvloop", "httptools"),
)


def _chosen(options: argparse.Namespace) -> dict[str, object]:
    """Return the fields of `Choice` that the command line sets."""
    given = {field.name: getattr(options, field.name) for field in dataclasses.fields(Choice)}
    return {name: value for name, value in given.items() if value is not None}


def _parser() -> argparse.ArgumentParser:
    parser = parts.parser(BENCH)
    count = parts.positive(int)
    add = parser.add_argument_group("other measurements", "With any of these, results are only printed.").add_argument
    add("--api", dest="apis", nargs="+", choices=Choice.apis, help="a lone caller is not measured over HTTP")
    add("--commit", dest="commits_ms", nargs="+", type=float, choices=Choice.commits_ms, help="in milliseconds")
    add("--callers", type=count, metavar="N", help="in each process of a sale, instead of raising the load")
    add(
        "--rounds", type=count, metavar="N", help=f"{plan.SALE_ROUNDS} for a sale, {plan.LONE_ROUNDS} for a lone caller"
    )
    add("--seconds", type=parts.positive(float), metavar="S", help="of a subject in a round")
    return parser


def main(arguments: Sequence[str] | None = None) -> int:
    parser = _parser()
    options = parser.parse_args(arguments)
    allow_connections()
    parts.say(", ".join(BENCH.libraries()))
    return parts.run_unsaved(BENCH, options, parser) if _chosen(options) else parts.run(BENCH, options)


if __name__ == "__main__":
    sys.exit(main())
