"""Makes the threads and tasks of one client take turns when they update a lock's queue.

A queue is updated by compare-and-swap, so only one of several concurrent writes succeeds. If n threads all try at once,
they need about n² requests. If they take turns, they need n.

Taking turns only saves requests. Compare-and-swap keeps the queue correct either way.
"""

from __future__ import annotations

import threading
import weakref
from collections.abc import Callable
from typing import TypeVar

from ...errors import Unavailable
from .steps import Alarm, Steps, Wait

T = TypeVar("T")

STUCK_S = 1.0
"""If one update takes longer than this many seconds, its connection may be dead. The others then stop waiting."""


class _Update:
    """An update that has its turn or waits for it."""

    def __init__(self, is_urgent: bool) -> None:
        self.is_urgent = is_urgent
        self.alarm = Alarm()


class _Turns:
    """The updates of one queue. The first has had its turn since the time ``since``."""

    def __init__(self, since: float) -> None:
        self.updates: list[_Update] = []
        self.since = since


class WriteTurns:
    """Lets only one operation of a client at a time update each lock's stored queue."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._mutex = threading.RLock()  # reentrant, because a signal handler may use a lock
        self._queues: weakref.WeakValueDictionary[str, _Turns] = weakref.WeakValueDictionary()

    def in_turn(self, address: str, operation: Steps[T], until: float, *, is_urgent: bool) -> Steps[T]:
        """Run ``operation``, an update of the queue ``address`` with the deadline ``until``, when it has its turn.

        Urgent updates go first. The wait takes at most half of the remaining time, to leave the rest for the write.
        Then an urgent update goes ahead, and any other raises `Unavailable`.
        """
        now, update = self._clock(), _Update(is_urgent)
        turns = self._queues.setdefault(address, _Turns(now))
        try:
            self._join(turns, update)
            if not (yield from self._wait(turns, update, (now + until) / 2)) and not is_urgent:
                raise Unavailable(
                    f"timed out waiting to update the lock {address}: too many threads or tasks of this client are "
                    "using that lock at once"
                )
            return (yield from operation)
        finally:
            self._leave(turns, update)

    def _join(self, turns: _Turns, update: _Update) -> None:
        with self._mutex:
            updates = turns.updates
            if not updates:
                turns.since = self._clock()
            place = len(updates)
            if update.is_urgent:
                place = next((at for at in range(1, place) if not updates[at].is_urgent), place)
            updates.insert(place, update)

    def _wait(self, turns: _Turns, update: _Update, until: float) -> Steps[bool]:
        """Wait until ``update`` may begin. Return False if the time ``until`` comes first."""
        while turns.updates[0] is not update and (now := self._clock()) < turns.since + STUCK_S:
            if now >= until:
                return False
            if not (yield Wait(update.alarm, min(until, turns.since + STUCK_S) - now)):
                break
        return True

    def _leave(self, turns: _Turns, update: _Update) -> None:
        with self._mutex:
            updates = turns.updates
            if update not in updates:
                return
            had_turn = updates[0] is update
            updates.remove(update)
            if had_turn and updates:
                turns.since = self._clock()
                updates[0].alarm.ring()
