"""Measures locks on an engine, for `holdfast choose lock --measure` and for the shipped figures."""

import functools
import os
import statistics
import time
from collections.abc import Callable

from ...engines import resolve
from ...lab.bench.contender import HoldfastContender
from ...lab.bench.team import Team
from ...sync import Client, Lock
from ..core_access import Queue
from .lock_figures import LockFigures

BATCH_S = 0.005
WARM = 20


def measure(
    url: str, say: Callable[[str], object], *, processes: int = 4, seconds: float = 1.0, pairs: int = 200
) -> LockFigures:
    """Measure locks at ``url``, in a namespace of their own. This keeps the engine busy for some seconds."""
    namespace = f"holdfast-choose-{os.getpid()}"
    say("one process alone")
    with Client(resolve(url, namespace, "machine")) as client:
        pair_s = _pair_s(client.lock("free"), pairs)
        kept_pair_s = _pair_s(client.lock("kept", sticky=True), pairs)
    say(f"throughput when {processes} processes compete for one lock at the same time")
    with Team(processes) as team:
        make = functools.partial(HoldfastContender, url, namespace)
        with team.contenders(processes, functools.partial(make, "one by one", Queue())) as crew:
            turns = crew.contest(seconds, 0)
        make_sticky = functools.partial(make, "batch", Queue(), sticky=True, batch_s=BATCH_S)
        with team.contenders(processes, make_sticky) as crew:
            batches = crew.contest(seconds, 0)
    return LockFigures(
        pair_s=pair_s,
        kept_pair_s=kept_pair_s,
        handovers_per_s=turns.handovers_per_s,
        longest_wait_s=turns.wait_s(1.0),
        batched_per_s=batches.acquisitions_per_s,
        batched_longest_wait_s=batches.wait_s(1.0),
    )


def _pair_s(lock: Lock, pairs: int) -> float:
    """Return the median time to acquire and release ``lock``."""
    spent: list[float] = []
    for _ in range(WARM + pairs):
        started = time.perf_counter()
        with lock:
            pass
        spent.append(time.perf_counter() - started)
    return statistics.median(spent[WARM:])
