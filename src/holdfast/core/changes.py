"""The failover history: a log of recent changes of an election's leader, or of the owners of partitions.

Each entry says who noticed the change, when, and how long each step of the failover took. The history is saved in the
same write as the new leader or the new owners. It is only for people to read. No code bases a decision on it, because
its timestamps come from the clocks of different machines.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple

KEPT = 20
"""How many failovers a history keeps."""


class ChangeStep(NamedTuple):
    """One event in the timeline of a failover, such as the old leader resigning. ``at`` is its
    time in seconds since 1970.
    """

    what: str
    at: float


class FailoverChange(NamedTuple):
    """A log entry about one failover, for example the election of a new leader after the old one died."""

    # `by` names the process that made the change. `steps` are in chronological order.

    what: str
    why: str
    by: str
    steps: tuple[ChangeStep, ...]

    @property
    def took_s(self) -> float:
        """The seconds from the first step to the last, without the wait for a dead process's lease."""
        return self.steps[-1].at - self.steps[0].at if self.steps else 0.0


def dump(changes: Sequence[FailoverChange]) -> list[Any]:
    """Return the latest `KEPT` changes as lists for JSON."""
    return [
        [change.what, change.why, change.by, [[step.what, round(step.at, 3)] for step in change.steps]]
        for change in changes[-KEPT:]
    ]


def load(data: Sequence[Any]) -> list[FailoverChange]:
    """Decode the result of `dump`."""
    return [FailoverChange(what, why, by, tuple(ChangeStep(*step) for step in steps)) for what, why, by, steps in data]
