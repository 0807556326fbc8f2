"""A phi-accrual failure detector.

The detector learns how regularly the heartbeats arrive. It then turns the time since the last one into a suspicion
level called phi, which grows without limit. At phi = 3, only one healthy process in a thousand would be silent for that
long. The user chooses the level at which a process is suspected. See Hayashibara, Défago, Yared and Katayama (2004).
Akka and Cassandra use the same detector.

Here, a heartbeat is a renewal of the process's lease. An observer notices it because the lease's remaining time goes
up. All times come from the engine's clock, so a pause of the observer does not make other processes look dead. This
module does no I/O and reads no clock.
"""

from __future__ import annotations

import math
from collections import deque
from functools import lru_cache
from operator import mul
from statistics import NormalDist

from ...errors import Misuse, shown

THRESHOLD = 8.0
"""The default phi at which a member is suspected, as in Akka and Cassandra."""

WINDOW = 100
"""How many intervals between heartbeats are remembered. At one every 5 s, they cover about eight minutes."""

MIN_DEVIATION_SHARE = 0.1
"""The least standard deviation, as a share of the mean. Heartbeats are so regular that otherwise one retry would make a
member look dead. With the defaults, a heartbeat may be half an interval late.
"""

MIN_DEVIATION_S = 0.02
"""The least standard deviation, which allows for the delays of the system's scheduler."""

EXPECTED_SHARE = 1 / 3
"""The first guess at the interval, as a share of the TTL: clients renew three times per TTL."""

MAX_GAP_SHARE = 0.75
"""If two looks are further apart than this share of the mean interval, a heartbeat may have gone unseen, and the
detector learns nothing from the second.
"""

MAX_PHI = 300.0
"""The highest phi. A float cannot hold a much smaller probability than 1e-300."""

_NORMAL = NormalDist()


def check_threshold(threshold: float) -> float:
    """Return ``threshold``. Raises `Misuse` unless it is a number from 0.5 to 100."""
    number = isinstance(threshold, (int, float)) and not isinstance(threshold, bool)  # pyright: ignore[reportUnnecessaryIsInstance]
    if not number or not 0.5 <= threshold <= 100:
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
        """Take in an interval between two heartbeats."""
        self._intervals.append(interval_s)
        known, count = self._intervals, len(self._intervals)
        self.mean_s = sum(known) / count
        variance = max(0.0, sum(map(mul, known, known)) / count - self.mean_s**2)
        self.deviation_s = max(math.sqrt(variance), MIN_DEVIATION_SHARE * self.mean_s, MIN_DEVIATION_S)

    def phi(self, silent_s: float) -> float:
        """Return phi for this silence. A normal distribution detects a silent member sooner than an exponential one."""
        chance = math.erfc((silent_s - self.mean_s) / self.deviation_s / math.sqrt(2)) / 2
        return -math.log10(max(chance, 10**-MAX_PHI))

    def silence_s(self, phi: float) -> float:
        """Return the silence at which `phi` reaches this value."""
        return self.mean_s + deviations(phi) * self.deviation_s


class HeartbeatHistory:
    """The heartbeats of one member."""

    __slots__ = ("_threshold", "detector", "length_s", "looked_at", "remaining_s", "renewed_until")

    def __init__(self, remaining_s: float, now: float, threshold: float = THRESHOLD) -> None:
        self._threshold = threshold
        self.length_s = remaining_s
        """An estimate of the TTL: the highest remaining time that the engine has reported."""
        self.detector = FailureDetector(remaining_s * EXPECTED_SHARE)
        self.remaining_s, self.looked_at = remaining_s, now
        self.renewed_until = now + remaining_s

    def observe(self, remaining_s: float, now: float) -> None:
        """Take in the time that the lease has left, and learn the interval if it was renewed since the last look."""
        gap_s, end = now - self.looked_at, now + remaining_s
        rose = remaining_s - self.remaining_s > self.detector.mean_s / 4
        longer, self.length_s = remaining_s > 1.1 * self.length_s, max(self.length_s, remaining_s)
        self.remaining_s, self.looked_at = remaining_s, now
        if longer:
            # The lease is longer than assumed, so its heartbeats will be further apart.
            self.detector, self.renewed_until = FailureDetector(remaining_s * EXPECTED_SHARE), end
        elif gap_s > MAX_GAP_SHARE * self.detector.mean_s:
            self.renewed_until = end
        elif rose:
            interval_s, self.renewed_until = end - self.renewed_until, end
            # One very long pause must not teach the detector to tolerate long silences.
            longest_s = self.detector.silence_s(self._threshold)
            self.detector.learn(min(max(interval_s, 0.0), longest_s))
        else:
            # There was no renewal. Network delay can only make an estimate of the end too late.
            self.renewed_until = min(self.renewed_until, end)

    @property
    def silent_s(self) -> float:
        """How long before the last look the member last renewed."""
        return max(0.0, self.length_s - self.remaining_s)

    @property
    def phi(self) -> float:
        """The member's phi at the last look. It does not change between looks."""
        return self.detector.phi(self.silent_s)

    @property
    def suspect_in_s(self) -> float:
        """How long until the member is suspected, if it sends no further heartbeat."""
        return self.detector.silence_s(self._threshold) - self.silent_s
