"""Ends the waits of a crowd of asyncio tasks with one timer, and only a few in each round of the event loop.

A timer for each would put thousands of timeouts into one round, ahead of the lock's holder and of all renewals.
"""

from __future__ import annotations

import asyncio
import heapq
import itertools
from collections.abc import Callable

from .._util.contexts import in_empty_context
from ..model import NEVER_S

RING_EVERY_S = 0.002
LATER_BY_S = 0.01
"""Each ring ends one wait, and one more for each ``LATER_BY_S`` by which they are overdue."""


class CrowdAlarms:
    """The deadlines of one event loop's crowds."""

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
        now = max(self._now(), self._rings_at)  # the loop may ring a little early, and its clock is another
        self._timer = None
        self._rings_at = NEVER_S
        rung = 0
        try:
            while alarms:
                deadline, _, waiter = alarms[0]
                if not waiter.done():
                    if deadline + rung * LATER_BY_S > now:
                        break
                    waiter.set_result(None)
                    rung += 1
                heapq.heappop(alarms)
        finally:
            if alarms:
                self._set(max(alarms[0][0], now + RING_EVERY_S))
