"""Measure a service under faults: ``python -m bench availability``.

A full run writes bench/results/availability.md. Each fault is a part. ``--quick`` watches too briefly for a lease to
expire. `bench.common.parts` has the options. ``--part locks --publish`` writes all tables of locks, and needs no
results of hashing. ``--part safety``, ``pairs``, ``hashing`` and ``node`` can also be published alone.
"""

import argparse
import contextlib
import sys
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from ..common import parts
from . import page, pairs, safety, trial
from .contenders import CONTENDERS, SAFETY_CONTENDERS, Contender
from .faults import FAULTS, Fault
from .hashing import trial as hashing
from .service import Service, running
from .tally import Downtime

RECOVERY_S = 45.0
QUICK_RECOVERY_S = 8.0


def _side_by_side[T](
    measure: Callable[[Service, Fault, float], T],
    candidates: Sequence[Contender],
    fault: Fault,
    options: argparse.Namespace,
) -> dict[str, T]:
    contenders = [contender for contender in candidates if fault.applies_to(contender.engine)]
    recovery_s = QUICK_RECOVERY_S if options.quick else RECOVERY_S
    with contextlib.ExitStack() as stack, ThreadPoolExecutor(len(contenders)) as threads:
        # All servers start before any trial, because starting one keeps the processor busy.
        services = [stack.enter_context(running(contender, elects=fault.needs_leader)) for contender in contenders]
        outcomes = threads.map(lambda service: measure(service, fault, recovery_s), services)
        return {contender.title: outcome for contender, outcome in zip(contenders, outcomes, strict=True)}


def _pair(pair: pairs.Pair, options: argparse.Namespace) -> dict[str, list[Downtime]]:
    contenders = (pair.holdfast, pair.peer)
    count = 1 if options.quick else pairs.TRIALS
    trials = [_side_by_side(trial.measure, contenders, pair.fault, options) for _ in range(count)]
    return {contender.name: [outcomes[contender.title].locking for outcomes in trials] for contender in contenders}


def _hashing(fault: hashing.Fault, options: argparse.Namespace) -> dict[str, list[Downtime]]:
    if options.quick:
        return hashing.side_by_side(fault, QUICK_RECOVERY_S, hashing.SEEDS[:1])
    return hashing.side_by_side(fault, hashing.RECOVERY_S)


BENCH = parts.Bench(
    "availability",
    "python -m bench availability",
    {
        **{f"locks-{name}": partial(_side_by_side, trial.measure, CONTENDERS, fault) for name, fault in FAULTS.items()},
        **{
            f"locks-safety-{name}": partial(_side_by_side, safety.measure, SAFETY_CONTENDERS, fault)
            for name, fault in safety.FAULTS.items()
        },
        **{f"pairs-{name}": partial(_pair, pair) for name, pair in pairs.PAIRS.items()},
        **{page.hashing_part(name): partial(_hashing, fault) for name, fault in hashing.FAULTS.items()},
    },
    page.report,
    page.publish,
    lambda: parts.versions("redis", "psycopg", "psycopg-pool", "kazoo"),
    section_of=page.section_of,
)

if __name__ == "__main__":
    sys.exit(parts.run(BENCH, parts.parser(BENCH).parse_args()))
