"""A phi-accrual failure detector, which estimates from a process's heartbeats whether the process has failed.

The detector learns how regularly the heartbeats arrive. It then turns the time since the last one into a suspicion
level called phi, which grows without limit. At phi = 3, only one healthy process in a thousand would be silent for that
long. The user chooses the level at which a process is suspected. See Hayashibara, Défago, Yared and Katayama (2004).
Akka and Cassandra use the same detector.

Here, a heartbeat is a renewal of the process's lease. An observer notices it because the lease's remaining time goes
up. All times come from the server's clock, so a pause of the observer does not make other processes look dead. This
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
"""The default suspicion level (phi) at which a silent process is suspected of having failed. Akka and
Cassandra use the same value.
"""

WINDOW = 100
"""How many recent intervals between heartbeats the failure detector remembers. With a heartbeat every 5 s, they
cover about eight minutes.
"""

MIN_DEVIATION_SHARE = 0.1
"""A lower limit for the standard deviation of heartbeat intervals, as a fraction of their mean.

Heartbeats are very regular. Without this limit, one retried heartbeat would make a process look dead. With this limit
and the default settings, a heartbeat may be half an interval late.
"""

MIN_DEVIATION_S = 0.02
"""A lower limit for the standard deviation of heartbeat intervals, in seconds. It allows for delays caused by the
operating system's scheduler.
"""

EXPECTED_SHARE = 1 / 3
"""The failure detector's first guess at the time between heartbeats, as a fraction of the lease's TTL. Each lease
renewal is a heartbeat, and clients renew three times per TTL.
"""

MAX_GAP_SHARE = 0.75
"""The limit on how rarely a process may be polled for heartbeats, as a fraction of its mean heartbeat interval.

If two polls are further apart, a heartbeat may have gone unseen. The failure detector then learns
nothing from the second poll.
"""

MAX_PHI = 300.0
"""The upper limit of the failure detector's suspicion level, phi. This level stands for a probability of 1e-300 that a
healthy process is silent for so long. A float cannot hold much smaller numbers.
"""

_NORMAL = NormalDist()


def check_threshold(threshold: float) -> float:
    """Validate and return the phi value at which the failure detector suspects a process.

    Raises `Misuse` unless it is a number from 0.5 to 100.
    """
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
        """Create a failure detector that initially expects a heartbeat every ``expected_s`` seconds."""
        self._intervals: deque[float] = deque(maxlen=WINDOW)
        self.learn(expected_s)

    def learn(self, interval_s: float) -> None:
        """Record that ``interval_s`` seconds passed between two heartbeats of the monitored process. Update the mean
        and standard deviation of these intervals.
        """
        self._intervals.append(interval_s)
        known, count = self._intervals, len(self._intervals)
        self.mean_s = sum(known) / count
        variance = max(0.0, sum(map(mul, known, known)) / count - self.mean_s**2)
        self.deviation_s = max(math.sqrt(variance), MIN_DEVIATION_SHARE * self.mean_s, MIN_DEVIATION_S)

    def phi(self, silent_s: float) -> float:
        """Return the suspicion level (phi) for a process that has sent no heartbeat for ``silent_s`` seconds. A phi of
        3 means that only one healthy process in 1000 would be silent for that long.
        """
        # Heartbeat intervals are modelled by a normal distribution, because it detects a silent process sooner
        # than an exponential one would.
        chance = math.erfc((silent_s - self.mean_s) / self.deviation_s / math.sqrt(2)) / 2
        return -math.log10(max(chance, 10**-MAX_PHI))

    def silence_s(self, phi: float) -> float:
        """Return how many seconds a monitored process must go without a heartbeat for this detector's
        suspicion level to reach ``phi``.

        This is the inverse of the method `phi`.
        """
        return self.mean_s + deviations(phi) * self.deviation_s


class HeartbeatHistory:
    """A record of one group member's heartbeats, used to detect that the member has failed. Each renewal of its
    lease counts as a heartbeat.
    """

    __slots__ = ("_threshold", "detector", "length_s", "looked_at", "remaining_s", "renewed_until")

    def __init__(self, remaining_s: float, now: float, threshold: float = THRESHOLD) -> None:
        self._threshold = threshold
        self.length_s = remaining_s
        """An estimate of the lease's TTL, in seconds. Servers report only the time that a lease has left, so this is
        the highest value reported so far.
        """
        self.detector = FailureDetector(remaining_s * EXPECTED_SHARE)
        self.remaining_s, self.looked_at = remaining_s, now
        self.renewed_until = now + remaining_s

    def observe(self, remaining_s: float, now: float) -> None:
        """Record an observation of a group member's lease: at the time ``now``, it had ``remaining_s`` seconds left."""
        # Renewals of the lease serve as heartbeats. If there was one since the last call, the interval between renewals
        # is added to the failure detector's statistics.
        gap_s, end = now - self.looked_at, now + remaining_s
        rose = remaining_s - self.remaining_s > self.detector.mean_s / 4
        longer, self.length_s = remaining_s > 1.1 * self.length_s, max(self.length_s, remaining_s)
        self.remaining_s, self.looked_at = remaining_s, now
        if longer:
            # The monitored process's lease is longer than we had assumed, so its heartbeats (lease renewals) will be
            # further apart. Restart the failure detector with that expectation.
            self.detector, self.renewed_until = FailureDetector(remaining_s * EXPECTED_SHARE), end
        elif gap_s > MAX_GAP_SHARE * self.detector.mean_s:
            self.renewed_until = end
        elif rose:
            interval_s, self.renewed_until = end - self.renewed_until, end
            # Cap the recorded time between two heartbeats. Otherwise, one very long pause would teach the failure
            # detector to tolerate long silences.
            longest_s = self.detector.silence_s(self._threshold)
            self.detector.learn(min(max(interval_s, 0.0), longest_s))
        else:
            # The lease was not renewed, so its expiry time is unchanged. Network delay can make our new estimate of
            # that time (`end`) too late, so keep the smaller of the old and new estimates.
            self.renewed_until = min(self.renewed_until, end)

    @property
    def silent_s(self) -> float:
        """How many seconds ago the monitored group member last renewed its lease, which serves as its heartbeat."""
        return max(0.0, self.length_s - self.remaining_s)

    @property
    def phi(self) -> float:
        """The phi-accrual suspicion level of this process, which rises the longer it sends no heartbeat.

        At 3, only one healthy process in 1000 would be silent for this long.
        """
        # `silent_s` is the time since the monitored process's last heartbeat. It is updated only when we poll the
        # server, so the suspicion level stays constant between polls.
        return self.detector.phi(self.silent_s)

    @property
    def suspect_in_s(self) -> float:
        """The number of seconds left until this process is suspected of having failed, if it
        sends no further heartbeat.
        """
        return self.detector.silence_s(self._threshold) - self.silent_s
