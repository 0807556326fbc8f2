"""Measure a service under faults: ``python -m bench.availability``, or `make bench-availability`.

A full run writes docs/measured/availability.md. Each fault is a part. ``--quick`` watches too briefly for a lease to
expire. `bench.common.parts` has the options.
"""

from __future__ import annotations

import argparse
import contextlib
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from ..common import parts
from . import page, trial
from .contenders import CONTENDERS
from .faults import FAULTS, Fault
from .hashing import trial as hashing
from .service import running
from .tally import Downtime

RECOVERY_S = 45.0
QUICK_RECOVERY_S = 8.0


def _side_by_side(fault: Fault, options: argparse.Namespace) -> dict[str, trial.Outcome]:
    contenders = [contender for contender in CONTENDERS if fault.applies_to(contender.engine)]
    recovery_s = QUICK_RECOVERY_S if options.quick else RECOVERY_S
    with contextlib.ExitStack() as stack, ThreadPoolExecutor(len(contenders)) as threads:
        # All servers start before any trial, because starting one keeps the processor busy.
        services = [stack.enter_context(running(contender, elects=fault.needs_leader)) for contender in contenders]
        outcomes = threads.map(lambda service: trial.measure(service, fault, recovery_s), services)
        return {contender.title: outcome for contender, outcome in zip(contenders, outcomes, strict=True)}


def _hashing(fault: hashing.Fault, options: argparse.Namespace) -> dict[str, list[Downtime]]:
    if options.quick:
        return hashing.side_by_side(fault, QUICK_RECOVERY_S, hashing.SEEDS[:1])
    return hashing.side_by_side(fault, hashing.RECOVERY_S)


BENCH = parts.Bench(
    "availability",
    "make bench-availability",
    {
        **{f"locks-{name}": partial(_side_by_side, fault) for name, fault in FAULTS.items()},
        **{f"hashing-{name}": partial(_hashing, fault) for name, fault in hashing.FAULTS.items()},
    },
    page.report,
    page.publish,
    lambda: parts.versions("redis", "psycopg", "psycopg-pool", "kazoo"),
)

if __name__ == "__main__":
    sys.exit(parts.run(BENCH, parts.parser(BENCH).parse_args()))
