"""The speed of locks on each deployment, as shipped or as measured by ``--measure``."""

from collections.abc import Mapping
from dataclasses import dataclass, fields

from . import shipped


@dataclass(frozen=True, slots=True)
class LockFigures:
    """The latency and throughput of one deployment."""

    pair_s: float
    """The time to acquire and release the lock while nobody else wants it."""
    kept_pair_s: float
    """The time to acquire and release a sticky lock that is kept."""
    handovers_per_s: float
    longest_wait_s: float
    batched_per_s: float
    """Acquisitions per second with ``sticky=True, batch_s=0.005``."""
    batched_longest_wait_s: float

    def turns_per_s(self, hold_s: float) -> float:
        """Return how often per second the lock can change hands, if each holds it for ``hold_s``."""
        return 1 / (1 / self.handovers_per_s + hold_s)


@dataclass(frozen=True, slots=True)
class MeasuredLocks:
    """The shipped ``figures`` of each deployment, and those measured ``here``, which take precedence."""

    figures: Mapping[str, LockFigures]
    source: shipped.FigureSource
    here: Mapping[str, LockFigures]
    here_source: shipped.FigureSource | None = None

    def of(self, key: str) -> LockFigures | None:
        """Return the figures of a deployment, or None if it was not measured."""
        return self.here.get(key) or self.figures.get(key)


def shipped_lock_figures() -> MeasuredLocks:
    figures = {
        key: LockFigures(*(record[field.name] for field in fields(LockFigures)))
        for key, record in shipped.load("deployments")["deployments"].items()
    }
    return MeasuredLocks(figures, shipped.source("deployments"), {})
