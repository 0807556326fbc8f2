"""Decides which leases to renew next, and which together in one request. No I/O."""

import heapq
import itertools
from dataclasses import dataclass

from ...model import NEVER_S

AT_ONCE = 250
"""The most leases in one request. Building it and reading its replies blocks an event loop for a few milliseconds."""

UNANSWERED = 4 * AT_ONCE
"""The most leases in unanswered requests. The engine can work on one while the client reads the replies to another."""

HURRY = 4
"""Both limits above are this many times higher while the client is so busy that it would not renew all leases in time.

On a busy event loop, a large request takes about as long as a small one. If the engine is what is slow, the limits
stay, because large requests would only make all replies later.
"""

CALLS = 8
"""The most requests in flight. Small ones would pile up whenever replies take longer than the time between renewals."""

LEAST_CALL_S = 0.05
"""The shortest timeout of a call that renews leases."""

ALIKE = 1.25
"""Leases share a request, and so its timeout, only if their remaining times differ by at most about this factor."""


@dataclass(eq=False, slots=True)
class RenewalCall[T]:
    """One call that renews several leases."""

    claims: list[T]
    sent: float
    until: float
    lag_s: float = 0.0
    """How long the call waited for its task or thread to begin."""


class RenewalQueue[T]:
    """The leases that are due for renewal, the one that expires first ahead."""

    def __init__(self, patience_s: float) -> None:
        self._patience_s = patience_s
        self._due: list[tuple[float, int, T]] = []  # a heap, by deadline
        # The leases in this heap are so close to expiry that a renewal would come too late.
        self._hopeless: list[tuple[float, int, T]] = []
        self.calls: set[RenewalCall[T]] = set()  # those in flight
        self._numbers = itertools.count()
        self._answer_s = 0.0  # a moving average
        self._lag_s = 0.0  # likewise

    @property
    def first(self) -> T | None:
        """The lease that expires first, or None."""
        try:
            return self._due[0][2]
        except IndexError:
            return None

    def add(self, claim: T, deadline: float) -> None:
        heapq.heappush(self._due, (deadline, next(self._numbers), claim))

    def next_call(self, now: float) -> RenewalCall[T] | None:
        """Take the leases for the next call. Return None if none can be made now."""
        due = self._most_urgent(now)
        if not due:
            return None
        # Half of the first lease's time is left for a retry.
        left_s = due[0][0] - now
        call_s = max(LEAST_CALL_S, min(self._patience_s, max(left_s / 2, min(left_s, 4 * self._answer_s))))
        until = now + call_s
        # Only calls that are at least as urgent count, so that less urgent ones cannot delay this one.
        ahead = [len(other.claims) for other in list(self.calls) if other.until <= until]
        factor = HURRY if self._must_hurry(len(due) + sum(ahead), left_s) else 1
        if len(ahead) >= CALLS or sum(ahead) >= factor * UNANSWERED:
            return None
        latest_deadline = NEVER_S if call_s * ALIKE >= self._patience_s else now + 2 * call_s * ALIKE
        claims: list[T] = []
        while due and len(claims) < factor * AT_ONCE and due[0][0] <= latest_deadline:
            claims.append(heapq.heappop(due)[2])
        call = RenewalCall(claims, now, until)
        self.calls.add(call)
        return call

    def _most_urgent(self, now: float) -> list[tuple[float, int, T]]:
        """Return the heap to renew from. In a backlog, hopeless leases come last, or each renewal would be too late."""
        due = self._due
        least_kept = max(AT_ONCE, len(due) // 2)
        while len(due) > least_kept and due[0][0] < now + 2 * self._answer_s:
            self._hopeless.append(heapq.heappop(due))
        if not due:
            due = self._hopeless
            self._due = due
            self._hopeless = []
            heapq.heapify(due)
        return due

    def _must_hurry(self, leases: int, left_s: float) -> bool:
        # The lag is a part of one iteration of the loop, and a call takes several iterations.
        is_busy = self._lag_s > self._answer_s / 20
        return is_busy and leases / min(UNANSWERED, CALLS * AT_ONCE) * self._answer_s > left_s / 4

    def over(self, call: RenewalCall[T], now: float, *, answered: bool) -> None:
        """Record that ``call`` has ended. ``answered`` says whether the reply covered all its claims."""
        self.calls.discard(call)
        if answered:
            self._answer_s += (now - call.sent - self._answer_s) / 4
            self._lag_s += (call.lag_s - self._lag_s) / 4

    def clear(self) -> None:
        self._due.clear()
        self._hopeless.clear()
        self.calls.clear()
