"""Wakes the guests of a crowd at their timeouts, a few at a time.

With timers of their own, hundreds would wake together. A hand-over takes several rounds of an event loop, and each
would first have to handle all those tasks. So many threads would do nothing but compete for the GIL.
"""

from __future__ import annotations

import heapq
import itertools
from collections import deque
from typing import Protocol

from ... import model
from ..._runtime.interface import Runtime
from ...model import NEVER_S, Signal

LATEST_S = 3.0
"""A guest wakes by itself if its alarm is this late."""

ROUND_S = 0.004
"""One task is woken in each round of the event loop, and one more for each such time that the last round took."""

ARRIVALS_SHARE = 2 / 3
MOST_FOR_ARRIVALS = 32
"""Further tasks are woken to keep up with the round's arrivals. The share is below 1, since those may come again."""

CATCH_UP_S = 0.5
"""Alarms that are later than this are served in growing numbers, at the cost of the lock's rate."""

THREADS_AT_ONCE = 4
THREAD_PAUSE_S = 0.0005
THREAD_WAIT_S = 0.1


class Sleeper(Protocol):
    is_asleep: bool

    def wake(self) -> None: ...


class Alarms:
    """The alarms of one lobby. Any thread may `set` one, and `run` serves them in the background."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._mailbox = runtime.mailbox()
        self._numbers = itertools.count()
        self._new: deque[tuple[float, int, Sleeper]] = deque()
        self._heap: list[tuple[float, int, Sleeper]] = []
        self._wake_at = NEVER_S
        self.is_running = False
        self._is_stopped = False

    def set(self, at: float, sleeper: Sleeper) -> None:
        self._new.append((at, next(self._numbers), sleeper))
        if at < self._wake_at:
            self._wake_at = at
            self._mailbox.post(Signal(model.NUDGE))

    def stop(self) -> None:
        self._is_stopped = True
        self._mailbox.post(Signal(model.NUDGE))

    async def run(self) -> None:
        runtime = self._runtime
        at_once = THREADS_AT_ONCE if runtime.blocks else 1
        try:
            self.is_running = True
            while not self._is_stopped:
                began = runtime.now()
                woken = self._wake_due(began, at_once)
                if not woken:
                    await self._sleep()
                elif runtime.blocks:
                    await self._outwait(woken, until=began + THREAD_WAIT_S)
                else:
                    await runtime.sleep(0.0)
                    # It grows by steps, since one long round is mostly a garbage collection.
                    at_once = 1 + min(at_once, int((runtime.now() - began) / ROUND_S))
        finally:
            self.is_running = False

    def _wake_due(self, now: float, most: int) -> list[Sleeper]:
        heap = self._heap
        most += 0 if self._runtime.blocks else min(int(len(self._new) * ARRIVALS_SHARE), MOST_FOR_ARRIVALS)
        while self._new:
            heapq.heappush(heap, self._new.popleft())
        late_s = max(0.0, now - heap[0][0]) if heap else 0.0
        most += int(late_s / CATCH_UP_S)
        woken: list[Sleeper] = []
        while heap and len(woken) < most:
            at, _, sleeper = heap[0]
            if sleeper.is_asleep:
                if at > now:
                    break
                sleeper.wake()
                woken.append(sleeper)
            heapq.heappop(heap)
        return woken

    async def _sleep(self) -> None:
        # This sets the time and then looks for new alarms, while `set` adds one and then reads the time.
        self._wake_at = self._heap[0][0] if self._heap else NEVER_S
        if not self._new:
            await self._runtime.wait_signal(self._mailbox, self._wake_at)

    async def _outwait(self, threads: list[Sleeper], until: float) -> None:
        """Wait until these threads have run. One that runs a signal handler may not, hence the limit."""
        while any(thread.is_asleep for thread in threads) and self._runtime.now() < until:
            await self._runtime.sleep(THREAD_PAUSE_S)
