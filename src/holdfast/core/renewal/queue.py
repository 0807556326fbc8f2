"""A priority queue that decides which leases to renew next, and which to renew together in one request. No I/O."""

from __future__ import annotations

import heapq
import itertools
from dataclasses import dataclass
from typing import Generic, TypeVar

from ...model import NEVER_S

T = TypeVar("T")

AT_ONCE = 250
"""The maximum number of leases to renew in one request.

Building a request of this size and reading its replies already blocks an event loop for a few milliseconds.
"""

UNANSWERED = 4 * AT_ONCE
"""The maximum number of leases in all renewal requests that are still waiting for a reply.

It allows several requests in flight, so that the server can work on one while the client reads the replies to another.
"""

CALLS = 8
"""The maximum number of renewal requests in flight.

Without this limit, many small requests would pile up whenever replies take longer than the time between two renewals.
"""

LEAST_CALL_S = 0.05
"""The shortest timeout of a call that renews leases."""

ALIKE = 1.25
"""Two leases are renewed in one request only if their remaining times differ by at most about this factor.

The request has a single timeout, which must suit both leases.
"""


@dataclass(eq=False, slots=True)
class RenewalCall(Generic[T]):
    """A request to the server that renews several leases."""

    claims: list[T]
    sent: float
    until: float


class RenewalQueue(Generic[T]):
    """A priority queue of a client's leases that are due for renewal, ordered by expiry time, earliest first."""

    def __init__(self, patience_s: float) -> None:
        self._patience_s = patience_s
        self._due: list[tuple[float, int, T]] = []  # a heap of leases, sorted by when they expire
        # The leases in this heap are so close to expiry that a renewal would come too late.
        self._hopeless: list[tuple[float, int, T]] = []
        self._calls: set[RenewalCall[T]] = set()
        self._numbers = itertools.count()
        self._answer_s = 0.0  # the server's response time (moving average)

    @property
    def first(self) -> T | None:
        """The lease that most urgently needs renewing, because it expires first. None if no
        lease is waiting to be renewed.
        """
        try:
            return self._due[0][2]
        except IndexError:
            return None

    def add(self, claim: T, deadline: float) -> None:
        """Queue the lease ``claim`` for renewal. ``deadline`` is its expiry time, which
        determines its place in the queue.
        """
        heapq.heappush(self._due, (deadline, next(self._numbers), claim))

    def next_call(self, now: float) -> RenewalCall[T] | None:
        """Take the next batch of leases that are due, and return the request that renews them. Return None if
        no lease can be renewed now.
        """
        due = self._due
        if (least := max(AT_ONCE, len(due) // 2)) < len(due):
            while len(due) > least and due[0][0] < now + 2 * self._answer_s:
                self._hopeless.append(heapq.heappop(due))
        if not due:
            due, self._due, self._hopeless = self._hopeless, self._hopeless, []
            heapq.heapify(due)
        if not due:
            return None
        # Limit the request's timeout to about half of the time until the first lease expires,
        # to leave time for a retry.
        left_s = due[0][0] - now
        call_s = max(LEAST_CALL_S, min(self._patience_s, max(left_s / 2, min(left_s, 4 * self._answer_s))))
        until = now + call_s
        # Limit the number of lease renewals in flight. Count only requests that are at least as urgent as the new one,
        # so that less urgent ones cannot delay it.
        ahead = [len(other.claims) for other in list(self._calls) if other.until <= until]
        if len(ahead) >= CALLS or sum(ahead) >= UNANSWERED:
            return None
        last = NEVER_S if call_s * ALIKE >= self._patience_s else now + 2 * call_s * ALIKE
        claims: list[T] = []
        while due and len(claims) < AT_ONCE and due[0][0] <= last:
            claims.append(heapq.heappop(due)[2])
        call = RenewalCall(claims, now, until)
        self._calls.add(call)
        return call

    def over(self, call: RenewalCall[T], now: float, *, answered: bool) -> None:
        """Record that ``call`` has ended. ``answered`` says whether the reply covered all its claims."""
        self._calls.discard(call)
        if answered:
            self._answer_s += (now - call.sent - self._answer_s) / 4

    def clear(self) -> None:
        """Empty this queue of lease renewals. A forked child process calls this, because the
        leases belong to its parent.
        """
        self._due.clear()
        self._hopeless.clear()
        self._calls.clear()
