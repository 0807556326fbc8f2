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
    """The time to acquire and release a sticky lock that its process has kept."""
    processes: int
    """How many processes competed for the lock when the next four values were measured."""
    handovers_per_s: float
    longest_wait_s: float
    batched_per_s: float
    """Acquisitions in a second, of a sticky lock with batches of 5 ms."""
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
    """The measured speed of locks on each kind of lock service.

    The attribute ``figures`` has the results that come with holdfast. The attribute ``here`` has results from the
    user's own servers, which take precedence.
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
