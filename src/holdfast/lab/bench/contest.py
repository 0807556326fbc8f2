"""The measurements from a benchmark in which processes compete for one lock.

They cover waiting times, fairness, and the CPU time and server requests needed to pass the lock to the next process.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from ..._util.numbers import percentile


def jain(counts: Sequence[int]) -> float:
    """Return Jain's fairness index: 1 if all n counts are equal, and 1/n if one process got everything."""
    squares = sum(count * count for count in counts)
    return sum(counts) ** 2 / (len(counts) * squares) if squares else 0.0


@dataclass(frozen=True, slots=True)
class Contest:
    """The results of a benchmark in which processes competed for one lock."""

    seconds: float
    handovers_in_time: int
    """How many times the lock passed from one process to another within the benchmark's duration, ``seconds``."""
    handovers: int
    """How many times the lock passed from one process to another in total. This includes hand-overs after the
    benchmark's deadline, when each process that is still waiting gets the lock one last time.
    """
    waits: Sequence[Sequence[float]]
    """The times spent waiting for the lock, in seconds. There is one list per worker process, with
    one entry per acquisition.
    """
    cpu_s: float
    calls: int

    @property
    def handovers_per_s(self) -> float:
        return self.handovers_in_time / self.seconds

    @property
    def acquisitions_per_s(self) -> float:
        """How often the lock was acquired per second."""
        # Leave out each process's last acquisition, because it ended after the benchmark's deadline.
        return (sum(map(len, self.waits)) - len(self.waits)) / self.seconds

    @property
    def jain(self) -> float:
        return jain([len(waits) for waits in self.waits])

    def wait_s(self, share: float) -> float:
        """Return the waiting time that a given share of the requests did not exceed; 0.5 gives the median."""
        return percentile([wait for waits in self.waits for wait in waits], share)

    @property
    def calls_per_handover(self) -> float:
        return self.calls / max(1, self.handovers)

    @property
    def cpu_per_handover_s(self) -> float:
        return self.cpu_s / max(1, self.handovers)


@dataclass(frozen=True, slots=True)
class Idle:
    """The measured cost of waiting for a lock: CPU usage, and requests per second."""

    cpu_share: float
    """CPU time as a share of one core: 2.0 means two cores."""
    calls_per_s: float
