"""Check the failovers of clients with ``wait_replicas=strict``: ``python -m simulator.failovers``."""

import argparse
import sys
import time
from collections.abc import Sequence

from ..__main__ import _seeds
from .drawing import draw
from .run import run


def main(argv: Sequence[str] | None = None) -> int:
    """Run the seeds, and describe those that fail. Return 1 if any does."""
    parser = argparse.ArgumentParser("python -m simulator.failovers", description=__doc__)
    parser.add_argument("--seeds", type=_seeds, default="1-200", help="a range, or one seed, whose events are listed")
    seeds: range = parser.parse_args(argv).seeds
    failed = 0
    for scene in map(draw, seeds):
        result = run(scene)
        failed += bool(result.failures)
        if len(seeds) == 1:
            for event in result.events:
                at, *fields = event.values()
                print(f"{at:8.3f}", *fields)
        if result.failures or len(seeds) == 1:
            print(scene, *result.failures, sep="\n  ", flush=True)
    print(f"{failed} of {len(seeds)} seeds failed, in {time.process_time():.1f} s of CPU time")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
