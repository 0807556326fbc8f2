"""Benchmark results that say how fast locks are on each server setup, such as a single Redis server.

The results either come with holdfast, or are measured by ``holdfast choose lock --measure``.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from . import shipped


@dataclass(frozen=True, slots=True)
class LockFigures:
    """Benchmark results for locks on one kind of server, such as latency, throughput and takeover time."""

    round_trip_s: float
    """The time from a request to the server until its reply."""
    pair_s: float
    """The time to acquire and release the lock while nobody else wants it."""
    kept_pair_s: float
    """The seconds to acquire and release a lock that the process has cached since its last use (``sticky=True``)."""
    processes: int
    """How many processes competed for one lock in the benchmarks of throughput and waiting time."""
    handovers_per_s: float
    longest_wait_s: float
    batched_per_s: float
    """Lock acquisitions per second when each process may keep and reuse the lock for 5 ms before passing it on
    (``sticky=True, batch_s=0.005``).
    """
    batched_longest_wait_s: float
    ttl_s: float
    takeover_s: float
    """The time from killing the holder until the next process has the lock, with a lease of ``ttl_s``."""

    def turns_per_s(self, hold_s: float) -> float:
        """Return how many times per second the lock can change hands, if each process holds
        it for ``hold_s`` seconds.
        """
        return 1 / (1 / self.handovers_per_s + hold_s)


@dataclass(frozen=True, slots=True)
class MeasuredLocks:
    """Benchmark results for the speed of locks on each kind of lock service.

    ``figures`` has the results that are bundled with holdfast. ``here`` has results measured on the user's own servers.
    If both cover a service, the user's results are used.
    """

    figures: Mapping[str, LockFigures]
    source: shipped.FigureSource
    here: Mapping[str, LockFigures]
    here_source: shipped.FigureSource | None = None

    def of(self, key: str) -> LockFigures | None:
        """Return the measured speed of locks on the lock service called ``key``, or None if it was not measured."""
        return self.here.get(key) or self.figures.get(key)


def shipped_lock_figures() -> MeasuredLocks:
    """Return the lock benchmark results that are included in the holdfast package."""
    figures = shipped.load("deployments")["deployments"]
    return MeasuredLocks({key: LockFigures(**one) for key, one in figures.items()}, shipped.source("deployments"), {})
