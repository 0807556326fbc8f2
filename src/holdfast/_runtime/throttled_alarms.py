"""Ends the waits of many asyncio tasks a few at a time, and leaves most of the time to other work.

A timer for each would put thousands of timeouts into one round of the event loop, ahead of the lock's holder and of all
renewals. And callers that come again at once would keep the processors busy with nothing but refusals.
"""

import asyncio
import heapq
import itertools
from collections.abc import Callable

from .._util.contexts import in_empty_context
from ..model import NEVER_S

AT_ONCE = 16
"""The most waits that end in one round of the event loop, unless they are overdue by `MOST_OVERDUE_S`."""

REST = 3
"""The next waits end only after a rest, which is this many times as long as the last ones have kept the loop busy."""

GATHER_S = 0.005
"""Without a backlog, a rest is at least this long. Each awakening of the loop has a cost, so it should end many."""

LONGEST_REST_S = 0.03
"""A stall of the loop must not be followed by a rest that is longer still."""

MOST_OVERDUE_S = 2.0
"""The rests shrink as the waits become overdue, and end at this delay. So a backlog cannot grow without a bound."""


class ThrottledAlarms:
    """The deadlines of the throttled waits on one event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop, now: Callable[[], float]) -> None:
        self._loop = loop
        self._now = now
        self._alarms: list[tuple[float, int, asyncio.Future[None]]] = []  # a heap
        self._numbers = itertools.count()
        self._timer: asyncio.TimerHandle | None = None
        self._rings_at = NEVER_S

    def add(self, deadline: float, waiter: asyncio.Future[None]) -> None:
        """End ``waiter`` soon after ``deadline``, unless it is done by then."""
        heapq.heappush(self._alarms, (deadline, next(self._numbers), waiter))
        if deadline < self._rings_at:
            self._set(deadline)

    def _set(self, rings_at: float) -> None:
        earlier = self._timer
        self._timer = in_empty_context(self._loop.call_later, rings_at - self._now(), self._ring)
        self._rings_at = rings_at
        if earlier is not None:  # last, so that no interrupt leaves the alarms without a timer
            earlier.cancel()

    def _ring(self) -> None:
        alarms = self._alarms
        began = self._now()
        due_by = max(began, self._rings_at)  # the loop may ring a little early, and its clock is another
        rung = 0
        try:
            while alarms:
                deadline, _, waiter = alarms[0]
                # If other work makes each round long, a fixed number for each would fall behind without a bound.
                if rung >= AT_ONCE and began < deadline + MOST_OVERDUE_S:
                    break
                if not waiter.done():
                    if deadline > due_by:
                        break
                    waiter.set_result(None)
                    rung += 1
                heapq.heappop(alarms)
        finally:
            self._loop.call_soon(self._rest, began)  # this runs after the tasks that were just woken

    def _rest(self, began: float) -> None:
        now = self._now()
        self._rings_at = NEVER_S
        if self._alarms:
            deadline, _, _ = self._alarms[0]
            rest_s = min(REST * (now - began), LONGEST_REST_S)
            if deadline > began:
                rest_s = max(rest_s, GATHER_S)
            overdue_s = max(0.0, now - deadline)
            self._set(max(deadline, now + rest_s * (1 - overdue_s / MOST_OVERDUE_S)))
