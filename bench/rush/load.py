"""The description of one load."""

import functools
import itertools
import random
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Literal

FEW = 8
WORK_S = 0.001


@dataclass(frozen=True, kw_only=True)
class Load:
    """Who calls what, how patiently, and for how long. The numbers are those of all processes together."""

    subject: str = "lock"
    api: Literal["threads", "tasks"] = "tasks"
    processes: int = 4
    callers: int = 0
    """Each of these calls again as soon as its last call has ended."""
    arrivals_per_s: float = 0.0
    """Each of these calls once, however many wait already."""
    names: int = 1
    timeout_s: float | None = None
    cancels: bool = False
    """Whether a task is cancelled after ``timeout_s``, which the lock then does not know."""
    warm_up_s: float = 2.5
    measured_s: float = 2.0

    def calm(self) -> Load:
        """Return the load of a few callers that this spike is compared with."""
        few = replace(self, callers=FEW, arrivals_per_s=0.0, timeout_s=None, cancels=False)
        if self.subject == "rate limit":  # its calls come in bursts, so only a whole period gives its rate
            return few
        return replace(few, warm_up_s=0.3, measured_s=1.0)

    def draw_name(self) -> int:
        """Draw the number of a name by Zipf's law."""
        return random.choices(range(self.names), cum_weights=_zipf(self.names))[0] if self.names > 1 else 0

    def arrivals(self, start: float) -> Iterator[float]:
        """Yield the random times at which callers arrive in one process."""
        end = start + self.warm_up_s + self.measured_s
        due = start
        while self.arrivals_per_s and (due := due + random.expovariate(self.arrivals_per_s / self.processes)) < end:
            yield due

    def __str__(self) -> str:
        words = [f"{self.callers:,} {self.api}" if self.callers else f"{self.arrivals_per_s:,.0f} arrivals/s"]
        if self.names > 1:
            words.append(f"{self.names} names")
        if self.timeout_s is not None:
            words.append("cancelled" if self.cancels else f"timeout {self.timeout_s:g} s")
        return ", ".join(words)


@functools.cache
def _zipf(names: int) -> list[float]:
    return list(itertools.accumulate(1 / rank for rank in range(1, names + 1)))
