"""Check that service comes back after a trigger, and that "busy" is true: ``python -m simulator.recovery``."""

import argparse
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence

from ..__main__ import _seeds
from ..checks.comes_back import Call
from .drawing import scene_of
from .run import run


def main(argv: Sequence[str] | None = None) -> int:
    """Run the seeds, and describe those that fail. Return 1 if any does."""
    parser = argparse.ArgumentParser("python -m simulator.recovery", description=__doc__)
    parser.add_argument(
        "--seeds", type=_seeds, default="1-200", help="a range, or one seed, whose outcomes are then listed by second"
    )
    seeds: range = parser.parse_args(argv).seeds
    failed: dict[str, list[int]] = defaultdict(list)
    for seed in seeds:
        result = run(scene_of(seed))
        if len(seeds) == 1:
            _print_seconds(result.calls)
        if result.failures or len(seeds) == 1:
            print(result.scene, *result.failures, sep="\n  ", flush=True)
        for name in {verdict.name if verdict.counts else "undecided" for verdict in result.verdicts if not verdict.ok}:
            failed[name].append(seed)
    for name, failed_seeds in sorted(failed.items()):
        print(f"{name}: {len(failed_seeds)} seeds FAILED:", *failed_seeds)
    print(f"{len(seeds)} seeds in {time.process_time():.1f} s of CPU time{'' if failed else ': no violation'}")
    return 1 if failed else 0


def _print_seconds(calls: Iterable[Call]) -> None:
    """Print each client's outcomes, by the second in which the calls began."""
    outcomes: dict[tuple[str, int], Counter[str]] = defaultdict(Counter)
    for call in calls:
        outcomes[call.client, int(call.began_at)][call.outcome] += 1
    for (client, second), counts in sorted(outcomes.items()):
        print(f"{client:10} {second:3} s  {dict(counts)}")


if __name__ == "__main__":
    sys.exit(main())
