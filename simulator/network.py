"""The simulated network: one-way routes between processes, with random delays."""

from collections.abc import Callable
from random import Random
from typing import Any

from .plan import Plan
from .scheduler import Act, Process, Scheduler

TAIL = 0.55
"""The exponent that shapes the Pareto distribution of simulated network delays.

About 1 % of the messages take over 13 times the minimum delay. About 0.01 % take over 160 times the minimum.
"""

LONGEST_S = 20.0
"""The upper limit on the random delay of a simulated network message, in seconds."""

SLOW = 25
"""A message that takes this many times the minimum delay is a disturbance, like a fault. That is one in 350."""


def slow_of(plan: Plan) -> float:
    """Return how many times the minimum delay a message may take in this run without being a disturbance.

    A client waits about a quarter of the TTL for a renewal, which is two messages.
    """
    return min(SLOW, plan.least_ttl_s / 8 / plan.base_s)


class Route:
    """A one-way network route between two simulated processes.

    With one connection, messages arrive in the order in which they were sent. With several, they may overtake each
    other.
    """

    __slots__ = (
        "_last", "_on_slow", "_random", "_scheduler", "_tap", "base_s", "doubling", "held", "late_until", "loss",
        "slow_s", "slowest",
    )  # fmt: skip

    def __init__(
        self,
        scheduler: Scheduler,
        random: Random,
        base_s: float,
        slowest: float,
        one_connection: bool,
        slow_s: float,
        on_slow: Callable[[float], None],
        tap: Callable[[Process, Act], Act],
    ) -> None:
        self._tap = tap  # sees each message as it is sent, and returns what to do when it arrives
        self.slow_s = slow_s
        self._on_slow = on_slow  # is given the time at which a message arrives that takes longer than `slow_s`
        # The arrival time of the last message sent, used to keep messages in order. None if they may be reordered.
        self._last = 0.0 if one_connection else None
        self._scheduler = scheduler
        self._random = random.random
        self.base_s = base_s
        self.slowest = slowest  # the longest delay, as a multiple of `base_s`
        self.loss = 0.0  # the share of messages that are lost
        self.doubling = 0.0  # the share of messages that arrive twice, the second time late
        self.late_until = 0.0  # the next message arrives no sooner
        self.held: list[tuple[Process, Act, Any]] | None = None  # the messages that wait while the route is cut

    def carry(self, process: Process, act: Act, arg: Any) -> None:
        """Send a simulated message: after a random delay, ``act(arg)`` is called in the receiving ``process``.

        An injected fault may drop the message, or hold it back until the network is restored.
        """
        self._send(process, self._tap(process, act), arg)

    def _send(self, process: Process, act: Act, arg: Any) -> None:
        if self.loss and self._random() < self.loss:
            return
        if self.held is not None:
            self.held.append((process, act, arg))
            return
        when, self.late_until = max(self._scheduler.now + self.delay_s(), self.late_until), 0.0
        if self._last is not None:
            self._last = when = max(when, self._last)
        self._scheduler.at(when, process, act, arg)

    def delay_s(self) -> float:
        """Return a random delay for a message, in seconds."""
        delay_s: float = min(LONGEST_S, self.base_s * min(self.slowest, (1.0 - self._random()) ** -TAIL))
        if delay_s > self.slow_s:
            self._on_slow(self._scheduler.now + delay_s)
        return delay_s

    def is_doubled(self) -> bool:
        """Return whether the next message is delivered twice."""
        return self.doubling > 0 and self.held is None and self._random() < self.doubling

    # -- faults

    def hold(self) -> None:
        """Simulate a network outage on this route. Messages are held back until `mend` is called.

        They are not lost, because TCP would retransmit them.
        """
        if self.held is None:
            self.held = []

    def mend(self) -> None:
        """End a simulated network outage on this route, and deliver the messages that were held back during it."""
        held, self.held = self.held, None
        for process, act, arg in held or ():
            self._send(process, act, arg)
