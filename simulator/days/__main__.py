"""Run ordinary days of the cache and the router beside a bare ring: ``python -m simulator.days``."""

from __future__ import annotations

import argparse
import sys
import time
from collections import Counter
from collections.abc import Sequence

from ..__main__ import _seeds
from . import cache
from .simulated_servers import simulated_servers

SHOWN = 3
"""How many failures of a red day are printed, unless it is the only day."""


def main(argv: Sequence[str] | None = None) -> int:
    """Run the days, and describe the red ones. Return 1 if there is any."""
    parser = argparse.ArgumentParser("python -m simulator.days", description=__doc__)
    parser.add_argument("--seeds", type=_seeds, default="1-1000", help="a range, or one seed")
    parser.add_argument("--only", choices=("cache", "router"), help="leave out the other one's days")
    parser.add_argument("--real", action="store_true", help="run only the cache's days, on real Redis servers")
    options = parser.parse_args(argv)
    red = 0
    if options.only != "router":
        red += _run_cache(options.seeds, is_real=options.real)
    if options.only != "cache" and not options.real:
        red += _run_router(options.seeds)
    print(f"{time.process_time():.1f} s of CPU time")
    return int(red > 0)


def _run_cache(seeds: range, *, is_real: bool) -> int:
    from .real_servers import real_servers

    outcomes: list[cache.Outcome] = []
    for day in map(cache.draw, seeds):
        outcomes.append(cache.run(day, real_servers if is_real else simulated_servers))
        _describe(day, outcomes[-1].failures, seeds)
    red = sum(bool(outcome.failures) for outcome in outcomes)
    kinds = Counter(kind for outcome in outcomes for kind in {line.split()[0] for line in outcome.failures})
    third_tries = [outcome.third_tries for outcome in outcomes if outcome.third_tries]
    print(f"cache: {red} of {len(seeds)} days are red", *(f"{count} {kind}" for kind, count in kinds.items()), sep="; ")
    print(f"  the plain way served {sum(outcome.calls for outcome in outcomes)} calls")
    print(f"  the cache failed {sum(third_tries)} on {len(third_tries)} days, since both nodes of a key were away")
    print(f"  {sum(outcome.promised_reads for outcome in outcomes)} reads had a promised value")
    return red


def _run_router(seeds: range) -> int:
    from . import router

    red = 0
    for day in map(router.draw, seeds):
        failures = router.failures(day)
        red += bool(failures)
        _describe(day, failures, seeds)
    print(f"router: {red} of {len(seeds)} days are red")
    return red


def _describe(day: object, failures: list[str], seeds: range) -> None:
    if failures or len(seeds) == 1:
        print(day, *(failures if len(seeds) == 1 else failures[:SHOWN]), sep="\n  ", flush=True)


if __name__ == "__main__":
    sys.exit(main())
