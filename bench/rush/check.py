"""A short rush for `make release-check`: ``python -m bench.rush.check``.

It fails on a second holder, a stall, or an error such as `Unavailable`. It writes no page.
Run it on an idle machine: callers that lack the processor time for their own timeouts stall too.
"""

import argparse
import sys
from collections.abc import Iterator, Sequence

from ..common.parts import say
from . import plan
from .engines import ENGINES

STALLED_RATIO = 0.1
"""A lock has stalled if it serves less than this share of its rate with a few callers."""


def failures(row: plan.Row) -> Iterator[str]:
    if overlaps := row.calm.overlaps + row.spike.overlaps:
        yield f"{overlaps} × a second holder"
    if row.ratio < STALLED_RATIO:
        yield f"a stall, at {row.ratio:.2f} × the rate of a few callers"
    for error, count in (row.calm.errors + row.spike.errors).items():
        yield f"{count} × {error}"


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser("python -m bench.rush.check", description=__doc__)
    parser.add_argument("--engine", nargs="+", choices=ENGINES, default=list(ENGINES), help="by default, all")
    failed: list[str] = []
    for name in parser.parse_args(arguments).engine:
        engine = ENGINES[name]
        say(engine.title)
        for row in plan.short_rush(engine):
            failed += [f"FAILED {engine.title}, {row.title}: {failure}" for failure in failures(row)]
    print("\n".join(failed) or "No second holder, stall or error.")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
