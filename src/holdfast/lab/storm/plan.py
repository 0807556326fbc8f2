"""The kinds of faults that a fault-injection test can inject, and the settings of one test run,
such as its duration and seed.
"""

from dataclasses import dataclass
from typing import NamedTuple


class FaultKind(NamedTuple):
    """A kind of fault that tests can inject, such as a killed process."""

    # Faults are picked at random. One with twice the weight is picked twice as often.
    weight: int
    # This is the description of the fault that users see.
    what: str
    network: bool = False
    """Whether this is a network fault. It then needs a proxy between the test's worker processes and the server."""
    server: bool = False
    """Whether the fault acts on the server process. It is then possible only if the test has
    started that server itself.
    """
    default: bool = True
    """Whether the fault is enabled by default."""


FAULTS = {
    "pause": FaultKind(6, "a member is paused (SIGSTOP), usually for longer than its leases last"),
    "kill": FaultKind(6, "a member is killed (SIGKILL) and replaced"),
    "leave": FaultKind(2, "a member releases its locks, exits, and is replaced"),
    "cut": FaultKind(4, "a member's connections are reset", network=True),
    "silence": FaultKind(
        4, "a member's traffic is blocked, one way or both, without closing connections", network=True
    ),
    "slow": FaultKind(3, "every message of a member is delayed by 20 to 400 ms", network=True),
    "step": FaultKind(2, "a member's wall clock is set forward or back, by seconds or days"),
    "evict": FaultKind(2, "holders or waiters are removed from a lock by force, as by `holdfast evict`"),
    "restart": FaultKind(1, "the server is killed and restarted with its saved data", server=True),
    "flush": FaultKind(1, "the server loses all its data (Redis)", server=True, default=False),
}
"""All kinds of faults, by name. Their descriptions appear in the command-line help and in the test report."""


@dataclass(frozen=True, slots=True)
class StormPlan:
    """The settings of a storm: a test in which several processes use locks while random faults are injected."""

    # `seconds` is how long faults are injected. The test then goes on for a while without faults.

    workloads: tuple[str, ...]
    faults: tuple[str, ...]
    seconds: float
    members: int
    seed: int
    every_s: tuple[float, float] = (0.2, 1.2)
    """The shortest and the longest time between two faults."""
    away_at_once: int = 2
    """How many worker processes may be affected at once by faults that last a while, such as pauses."""
    rival: str = ""
    """The name of another library whose locks are used; empty for holdfast's."""
