"""A phi-accrual failure detector (Hayashibara, Défago, Yared and Katayama, 2004). No I/O.

It learns how regularly heartbeats arrive, and turns a silence into a suspicion: at phi = 3, one healthy process in
1000 would be silent for that long. A heartbeat is a renewal, which shows as a rise of the lease's remaining time. That
is the engine's time, so a pause of the observer makes nobody look dead.
"""

import math
from collections import deque
from functools import lru_cache
from operator import mul
from statistics import NormalDist

from ...errors import Misuse, shown

THRESHOLD = 8.0
"""The default phi at which a process is suspected, as in Akka and Cassandra."""

WINDOW = 100
"""How many intervals between heartbeats are remembered."""

MIN_DEVIATION_SHARE = 0.1
"""The least deviation, as a share of the mean. A retried heartbeat may thus be half an interval late."""

MIN_DEVIATION_S = 0.02
"""The least deviation, which allows for the system's scheduler."""

EXPECTED_SHARE = 1 / 3
"""The first guess at the interval between heartbeats, as a share of the TTL."""

MAX_GAP_SHARE = 0.75
"""Looks that are further apart than this share of the interval may miss a heartbeat, and teach nothing."""

MAX_PHI = 300.0
"""A float cannot hold a chance much below 1e-300."""

_NORMAL = NormalDist()


def check_threshold(threshold: float) -> float:
    """Return ``threshold``. Raises `Misuse` unless it is from 0.5 to 100."""
    is_number = isinstance(threshold, (int, float)) and not isinstance(threshold, bool)  # pyright: ignore[reportUnnecessaryIsInstance]
    if not is_number or not 0.5 <= threshold <= 100:
        raise Misuse(
            f"threshold must be a number from 0.5 to 100, not {shown(threshold)}; it is the suspicion level "
            "(phi) at which a silent process is suspected of having failed, and the default is 8"
        )
    return threshold


@lru_cache(maxsize=16)
def deviations(phi: float) -> float:
    """Return how many standard deviations above the mean a value must be to occur once in ``10 ** phi`` cases."""
    return -_NORMAL.inv_cdf(10**-phi)


class FailureDetector:
    """Estimates from the earlier heartbeats of a process whether it has failed."""

    __slots__ = ("_intervals", "deviation_s", "mean_s")

    def __init__(self, expected_s: float) -> None:
        self._intervals: deque[float] = deque(maxlen=WINDOW)
        self.learn(expected_s)

    def learn(self, interval_s: float) -> None:
        """Record an interval between two heartbeats."""
        self._intervals.append(interval_s)
        intervals = self._intervals
        count = len(self._intervals)
        self.mean_s = sum(intervals) / count
        variance = max(0.0, sum(map(mul, intervals, intervals, strict=False)) / count - self.mean_s**2)
        self.deviation_s = max(math.sqrt(variance), MIN_DEVIATION_SHARE * self.mean_s, MIN_DEVIATION_S)

    def phi(self, silent_s: float) -> float:
        # A normal distribution detects a silence sooner than an exponential one.
        chance = math.erfc((silent_s - self.mean_s) / self.deviation_s / math.sqrt(2)) / 2
        return -math.log10(max(chance, 10**-MAX_PHI))

    def silence_s(self, phi: float) -> float:
        """Return the silence at which the suspicion reaches ``phi``."""
        return self.mean_s + deviations(phi) * self.deviation_s


class HeartbeatHistory:
    """The renewals of one member's lease."""

    __slots__ = ("_threshold", "detector", "is_unsure", "length_s", "looked_at", "remaining_s", "renewed_until")

    def __init__(self, remaining_s: float, now: float, threshold: float = THRESHOLD) -> None:
        self._threshold = threshold
        self.length_s = remaining_s
        """The most time that the lease had left, since engines do not list the TTL."""
        self.detector = FailureDetector(remaining_s * EXPECTED_SHARE)
        self.remaining_s = remaining_s
        self.looked_at = now
        self.renewed_until = now + remaining_s
        self.is_unsure = False
        """Whether a renewal may have gone unnoticed since the one that ``renewed_until`` comes from."""

    def observe(self, remaining_s: float, now: float) -> None:
        """Record a look at the lease, and learn from a renewal since the last."""
        gap_s = now - self.looked_at
        end = now + remaining_s
        interval_s = self.interval_s
        least_rise_s = interval_s / 4
        was_renewed = remaining_s - self.remaining_s > least_rise_s
        is_longer = remaining_s > 1.1 * self.length_s
        self.length_s = max(self.length_s, remaining_s)
        self.remaining_s = remaining_s
        self.looked_at = now
        if is_longer:
            # The lease is longer than assumed, so its renewals are further apart.
            self.detector = FailureDetector(remaining_s * EXPECTED_SHARE)
            self._count_from(end)
        elif gap_s > MAX_GAP_SHARE * interval_s:
            self._count_from(end)
        elif was_renewed:
            if not self.is_unsure:  # two intervals must not be learned as one
                # One long pause must not teach the detector to tolerate long silences.
                longest_s = self.detector.silence_s(self._threshold)
                self.detector.learn(min(max(end - self.renewed_until, 0.0), longest_s))
            self._count_from(end)
        else:
            # If the end has moved, either this reply is late, or a renewal added little time to a nearly whole lease.
            self.is_unsure |= end - self.renewed_until > least_rise_s
            # Network delay can only make `end` too late.
            self.renewed_until = min(self.renewed_until, end)

    def _count_from(self, end: float) -> None:
        self.renewed_until = end
        self.is_unsure = False

    @property
    def interval_s(self) -> float:
        """How soon after one renewal the next may come, which the looks must keep up with."""
        # Late renewals raise the mean. Looks at that slower pace would miss the punctual ones that lower it again.
        return min(self.detector.mean_s, self.length_s * EXPECTED_SHARE)

    @property
    def silent_s(self) -> float:
        """The time from the last renewal to the last look."""
        return max(0.0, self.length_s - self.remaining_s)

    @property
    def phi(self) -> float:
        return self.detector.phi(self.silent_s)

    @property
    def suspect_in_s(self) -> float:
        """The time until the member is suspected, unless it renews."""
        return self.detector.silence_s(self._threshold) - self.silent_s
