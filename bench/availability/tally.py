"""Pace steady requests, turn those that were not served into seconds, and count second holders."""

import itertools
import math
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

REQUESTS_PER_S = 10
SERVED_WITHIN_S = 1.0
BACK_FOR_S = 5.0


class Downtime(NamedTuple):
    """The seconds without service before, during and after a fault."""

    before_s: float
    during_s: float
    after_s: float
    is_back: bool
    """Whether all requests of the last `BACK_FOR_S` were served."""

    @property
    def total_s(self) -> float:
        return self.during_s + self.after_s


class Step(NamedTuple):
    """The time for which a holder worked, after its library had said that it holds the lock."""

    began: float
    ended: float


def second_holders(steps: Sequence[Step]) -> int:
    """Count the steps during which another began. Each counts once, so the rate of requests does not matter."""
    return sum(later.began < step.ended for step, later in itertools.pairwise(sorted(steps)))


def median(trials: Sequence[Downtime]) -> Downtime:
    """Return the trial with the median total. It is back only if all are, so that no collapse is hidden."""
    middle = sorted(trials, key=lambda trial: trial.total_s)[len(trials) // 2]
    return middle._replace(is_back=all(trial.is_back for trial in trials))


def ticks(per_s: float, duration_s: float) -> Iterator[float]:
    """Wait for evenly spaced times, and yield each. A caller that is late catches up, so the load never eases."""
    start = time.monotonic()
    for count in range(round(duration_s * per_s)):
        due = start + count / per_s
        time.sleep(max(0.0, due - time.monotonic()))
        yield due


def downtime(
    due_at: Mapping[int, float],
    answered_at: Mapping[int, float],
    *,
    began: float,
    ended: float,
    until: float,
    per_s: float = REQUESTS_PER_S,
    within_s: float = SERVED_WITHIN_S,
) -> Downtime:
    """Count each request without a timely answer as the time until the next request.

    Both maps are by the number of the request. Requests that were due after ``until`` are left out.
    """
    unanswered = [due for number, due in due_at.items() if answered_at.get(number, math.inf) - due > within_s]
    missed = [due for due in unanswered if due <= until]
    return Downtime(
        before_s=sum(due < began - within_s for due in missed) / per_s,
        # The fault also hits the requests that are under way when it begins.
        during_s=sum(began - within_s <= due < ended for due in missed) / per_s,
        after_s=sum(ended <= due for due in missed) / per_s,
        is_back=all(due < until - BACK_FOR_S for due in missed),
    )
