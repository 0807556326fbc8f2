"""Runs many simulations in parallel on all CPU cores, one per random seed, and adds up their results."""

import contextlib
import gc
import hashlib
import json
import multiprocessing
import os
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path

import holdfast

from .backends.virtual_clock import exit_now
from .plan import Plan
from .protocols import plan_of
from .reach import Marks, measuring
from .simulation import quiet, run

CHUNK = 100
"""The number of simulation runs that a worker process is given in one batch."""

KEPT = 20
"""The most failed simulation runs whose details are kept for each protocol. Further failures are only counted."""


@dataclass(slots=True)
class Tally:
    """The totals of many simulation runs of one workload, such as "lock" or "election". Each
    run has its own random seed.
    """

    protocol: str
    first: int
    last: int
    seeds: int = 0
    acquisitions: int = 0
    checked: int = 0
    faults: int = 0
    wild: int = 0
    virtual_s: float = 0.0
    cpu_s: float = 0.0
    failed: int = 0
    failures: list[tuple[int, str]] = field(default_factory=list[tuple[int, str]])
    """The failed simulation runs, each as its random seed and a description of the first guarantee that it broke."""
    ran: Marks = field(default_factory=Marks)
    """What the runs executed, if their reach was measured."""

    def add(self, other: Tally) -> None:
        """Add the totals and failures of the simulation runs in ``other`` to this tally."""
        self.seeds += other.seeds
        self.acquisitions += other.acquisitions
        self.checked += other.checked
        self.faults += other.faults
        self.wild += other.wild
        self.virtual_s += other.virtual_s
        self.cpu_s += other.cpu_s
        self.failed += other.failed
        self.failures = sorted(self.failures + other.failures)[:KEPT]
        self.ran |= other.ran


def count(protocol: str, seeds: Sequence[int], reach: bool = False) -> Tally:
    """Simulate the workload ``protocol`` once for each random seed in ``seeds``, and return the totals.

    All runs take place in the current process.
    """
    tally = Tally(protocol, seeds[0], seeds[-1])
    began_s = time.process_time()
    with quiet(), measuring(tally.ran) if reach else contextlib.nullcontext():
        for seed in seeds:
            _count(tally, plan_of(protocol, seed))
    gc.collect()
    tally.cpu_s = time.process_time() - began_s
    return tally


def _count(tally: Tally, plan: Plan) -> None:
    """Simulate the run that ``plan`` describes, and add its results to the totals in ``tally``."""
    outcome = run(plan)
    tally.seeds += 1
    tally.acquisitions += outcome.acquisitions
    tally.checked += sum(verdict.checked for verdict in outcome.verdicts)
    tally.faults += outcome.faults
    tally.wild += not plan.tame
    tally.virtual_s += outcome.virtual_s
    if not outcome.ok:
        tally.failed += 1
        if len(tally.failures) < KEPT:
            tally.failures.append((plan.seed, outcome.violations[0]))


def count_all(
    protocols: Sequence[str], seeds: range, jobs: int, tell: Callable[[dict[str, Tally]], object], reach: bool = False
) -> dict[str, Tally]:
    """Simulate each workload in ``protocols`` once per random seed, using ``jobs`` processes.
    Return each workload's totals.

    ``tell`` is called regularly with the totals so far. After Ctrl-C, the totals so far are returned.
    """
    tallies = {protocol: Tally(protocol, seeds[0], seeds[-1]) for protocol in protocols}
    with contextlib.suppress(KeyboardInterrupt):
        for tally in _counted(protocols, seeds, jobs, reach):
            tallies[tally.protocol].add(tally)
            tell(tallies)
    return tallies


def _counted(protocols: Sequence[str], seeds: range, jobs: int, reach: bool) -> Iterator[Tally]:
    """Run the simulations in batches, and yield the totals of each batch as soon as it finishes."""
    # Alternate between the items of `protocols`. After Ctrl-C, each has then been simulated about equally often.
    chunks = [(protocol, seeds[at : at + CHUNK], reach) for at in range(0, len(seeds), CHUNK) for protocol in protocols]
    if jobs == 1 or len(chunks) == 1:
        yield from (count(*chunk) for chunk in chunks)
        return
    with multiprocessing.get_context("fork" if hasattr(os, "fork") else "spawn").Pool(jobs, _begin_worker) as pool:
        yield from pool.imap_unordered(_count_chunk, chunks)
        pool.close()
        pool.join()


def _begin_worker() -> None:
    """Leave Ctrl-C to the main process. When that ends the worker, exit in order, so that real servers are stopped."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, exit_now)


def _count_chunk(chunk: tuple[str, Sequence[int], bool]) -> Tally:
    return count(*chunk)


def code_version() -> str:
    """Return a hash of the package's source code, to tell which version was simulated."""
    root = Path(holdfast.__file__).parent
    digest = hashlib.sha256()
    for path in sorted([*root.rglob("*.py"), *root.rglob("*.lua")]):
        digest.update(str(path.relative_to(root)).encode() + b"\0" + path.read_bytes())
    return digest.hexdigest()[:16]


def record(path: Path, tallies: dict[str, Tally], took_s: float, jobs: int) -> None:
    """Append the results of each protocol to a file, as lines of JSON."""
    when = datetime.now(UTC).isoformat(timespec="seconds")
    with path.open("a") as file:
        for tally in filter(lambda tally: tally.seeds, tallies.values()):
            line = {
                "when": when, "protocol": tally.protocol, "first": tally.first, "last": tally.last,
                "seeds": tally.seeds, "wild": tally.wild, "acquisitions": tally.acquisitions,
                "checked": tally.checked, "faults": tally.faults, "virtual_s": round(tally.virtual_s, 1),
                "violations": tally.failed, "failures": tally.failures, "cpu_s": round(tally.cpu_s, 1),
                "took_s": round(took_s, 1), "jobs": jobs,
                "version": holdfast.__version__, "code": code_version(),
            }  # fmt: skip
            file.write(json.dumps(line) + "\n")
