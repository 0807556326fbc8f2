"""Run ordinary days of the cache and the router beside a bare ring: ``python -m simulator.days``."""

import argparse
import sys
import time
from collections import Counter
from collections.abc import Sequence

from ..__main__ import _seeds
from . import cache
from .one_redis import Outcome
from .simulated_servers import simulated_servers

SHOWN = 3
"""How many failures of a red day are printed, unless it is the only day."""


def main(argv: Sequence[str] | None = None) -> int:
    """Run the days, and describe the red ones. Return 1 if there is any."""
    parser = argparse.ArgumentParser("python -m simulator.days", description=__doc__)
    parser.add_argument("--seeds", type=_seeds, default="1-1000", help="a range, or one seed")
    parser.add_argument("--only", choices=("cache", "races", "router"), help="leave out the other kinds of days")
    parser.add_argument("--real", action="store_true", help="run only the cache's days, on real Redis servers")
    options = parser.parse_args(argv)
    red = 0
    if options.only in (None, "cache"):
        red += _run_cache(options.seeds, is_real=options.real)
    if options.only in (None, "races") and not options.real:
        red += _run_races(options.seeds)
    if options.only in (None, "router") and not options.real:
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


def _run_races(seeds: range) -> int:
    from . import races

    outcomes: list[Outcome] = []
    for day in map(races.draw, seeds):
        outcomes.append(races.run(day))
        _describe(day, outcomes[-1].failures, seeds)
    red = sum(bool(outcome.failures) for outcome in outcomes)
    calls = sum(outcome.calls for outcome in outcomes)
    errors = sum(outcome.errors for outcome in outcomes)
    inexact_deletes = sum(outcome.inexact_deletes for outcome in outcomes)
    early_reads = sum(outcome.early_reads for outcome in outcomes)
    print(f"races: {red} of {len(seeds)} days are red")
    print(f"  {errors} of {calls} calls raised an error")
    print(f"  on {inexact_deletes} keys, a delete returned False although it replaced the value of a racing set")
    print(f"  on {early_reads} keys, a read missed another process's write that had reached only one node")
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
