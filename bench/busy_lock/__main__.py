"""Compare one busy lock: ``python -m bench busy-lock``.

A full run writes bench/results/busy_lock.md. A fault or an error of any subject fails its part, and thereby the run.
`bench.common.parts` has the options that all benches share.
"""

import argparse
import dataclasses
import functools
import sys
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import get_args

from ..common import parts
from ..rush.sale.plan import allow_connections
from . import page, peers, plan
from .job import Kind
from .plan import Choice, Comparison

QUICK = Choice(callers=(32,), multiples=(3.0,), rounds=1)


def _measure(part: Callable[[Choice], Iterator[Comparison]], options: argparse.Namespace) -> list[Comparison]:
    comparisons = []
    for comparison in part(dataclasses.replace(QUICK if options.quick else Choice(), **_chosen(options))):
        parts.say(f"  {comparison.condition}")
        comparisons.append(comparison)
        if any(comparison.faults(title) for title in comparison.rounds):
            raise RuntimeError(f"there were faults or errors:\n\n{page.figures(comparisons)}")
    return comparisons


_PARTS = {
    "summary": plan.summary,
    **{f"contention-{engine}": functools.partial(plan.contention, engine) for engine in peers.TITLES},
    "loop-redis": plan.loop,
    "http-redis": plan.http,
}
BENCH = parts.Bench(
    "busy-lock",
    "python -m bench busy-lock",
    {name: functools.partial(_measure, part) for name, part in _PARTS.items()},
    page.report,
    page.publish,
    lambda: parts.versions("redis", "hiredis", "kazoo", "psycopg", "fastapi", "uvicorn", "uvloop", "httptools"),
    section_of=lambda part: part,
)


def _chosen(options: argparse.Namespace) -> dict[str, object]:
    """Return the fields of `Choice` that the command line sets."""
    given = {field.name: getattr(options, field.name) for field in dataclasses.fields(Choice)}
    given["trees"] = options.trees and dict(options.trees)
    return {name: value for name, value in given.items() if value is not None}


def _tree(text: str) -> tuple[str, Path]:
    label, _, folder = text.partition("=")
    # Without this check, the workers would import the installed package, and compare it with itself.
    if not (folder and Path(folder, "holdfast", "__init__.py").is_file()):
        raise argparse.ArgumentTypeError(f"{text!r} is not LABEL=FOLDER, with the package holdfast in FOLDER")
    return label, Path(folder).resolve()


def _parser() -> argparse.ArgumentParser:
    parser = parts.parser(BENCH)
    count = parts.positive(int)
    amount = parts.positive(float)
    add = parser.add_argument_group("other measurements", "With any of these, results are only printed.").add_argument
    add("--api", dest="apis", nargs="+", choices=Choice.apis, help="in the contention parts")
    add("--delay", dest="delays_ms", nargs="+", type=float, metavar="MS", help="added to each round trip: 0 0.5")
    add("--callers", nargs="+", type=count, metavar="N", help="in each process: 4 32 200")
    add("--load", dest="multiples", nargs="+", type=amount, metavar="N", help="multiples of the calm rate: 1 3")
    add("--calm", dest="calm_per_s", type=amount, metavar="PER_S", help="the calm rate, instead of this tree's")
    add("--rounds", type=count, metavar="N", help="5 by default")
    add("--seconds", type=amount, metavar="S", help="of a subject in a round: 0.5 to 2, by the part")
    add("--subject", dest="kinds", nargs="+", choices=get_args(Kind), help="instead of a part's usual subjects")
    add("--tree", dest="trees", action="append", type=_tree, metavar="LABEL=SRC", help="a further source tree")
    add("--mixed", dest="mixes", action="store_true", default=None, help="also each --tree on one lock with this tree")
    return parser


def main(arguments: Sequence[str] | None = None) -> int:
    parser = _parser()
    options = parser.parse_args(arguments)
    if options.mixes and not options.trees:
        parser.error("--mixed needs a --tree")
    allow_connections()
    parts.say(", ".join(BENCH.libraries()))
    return parts.run_unsaved(BENCH, options, parser) if _chosen(options) else parts.run(BENCH, options)


if __name__ == "__main__":
    sys.exit(main())
