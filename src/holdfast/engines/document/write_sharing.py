"""Makes the threads and tasks of one client take turns when they update a queue, and share their writes.

Only one of several concurrent writes succeeds, so n threads that try at once need about n² requests, and n in turns.
Renewals and releases need no turn of their own: they *ride* on the next write of the update that has its turn.
"""

import threading
import weakref
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from ...contract import LostRacesUnwritten
from ...errors import Unavailable
from ...model import Turnstile
from ..common.queue_change import QueueChange
from .requests import Deadline
from .steps import LEAST_CALL_S, Alarm, Sleep, Steps, Wait

STUCK_S = 1.0
"""If a request is this many seconds overdue, its connection may be dead. The other updates then stop waiting."""


@dataclass(eq=False, slots=True)
class Update[T]:
    """One operation on a queue."""

    turnstile: Turnstile
    operate: Callable[[QueueChange, bool], T]
    """Changes the queue and returns the reply. It is told whether an earlier attempt may have been written."""
    until: Deadline
    rides: bool = False
    is_urgent: bool = False
    """Whether it is a release or a holder's renewal, which others should not delay."""
    has_copy: bool = False
    """Whether the backend has pushed the changes of the queue until now, so that it needs no read."""
    leaving: str = ""
    """The id of the claim that it releases, if any."""
    hands_over: bool = False
    """Whether it is a holder's release, for which the whole queue waits."""
    carrier: object = None
    """The other update that has tried to write it, or something else if several have."""
    done: tuple[T] | None = None
    """The reply, once another update has written it."""
    alarm: Alarm = field(default_factory=Alarm)
    hurry: Alarm = field(default_factory=Alarm)
    """Rings when a holder's release begins to wait for this update's write."""

    def back_off(self, pause: Sleep) -> Steps[None]:
        """Pause after a conflict, but only until a holder's release needs a ride."""
        if not (yield Wait(self.hurry, pause.pause_s)):
            yield pause
        self.hurry = Alarm()


class _Turns:
    """The updates of one queue. The first has had its turn since the time ``since``."""

    def __init__(self, since: float) -> None:
        self.updates: list[Update[Any]] = []
        self.since = since


class WriteSharing:
    """The updates that one client is making or waiting to make."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._mutex = threading.RLock()  # reentrant, because a signal handler may use a lock
        self._queues: weakref.WeakValueDictionary[str, _Turns] = weakref.WeakValueDictionary()

    def in_turn[T](self, update: Update[T], operation: Steps[T]) -> Steps[T]:
        """Run ``operation``, which writes ``update``, when it has its turn, unless another update writes it before.

        The wait leaves half of the timeout for the write. Then a rider goes ahead, and a new claim is `Unavailable`.
        """
        address = update.turnstile.address
        turns = self._queues.setdefault(address, _Turns(self._clock()))
        try:
            with self._mutex:
                if not turns.updates:
                    turns.since = self._clock()
                turns.updates.append(update)
                if update.hands_over:
                    turns.updates[0].hurry.ring()
            may_begin = yield from self._wait(turns, update)
            if not may_begin and not update.rides:
                is_failing = turns.updates[0].until.is_failing
                raise (Unavailable if is_failing else LostRacesUnwritten)(
                    f"timed out waiting to update the lock {address}: too many threads or tasks of this client are "
                    "using that lock at once, or other clients delay their writes; raise the timeout or patience_s"
                )
            with self._mutex:  # from here on, no other update takes this one as a rider
                update.rides = False
            return (yield from operation) if update.done is None else update.done[0]
        finally:
            self._leave(turns, update)

    def riders(self, carrier: Update[Any], at: float) -> list[Update[Any]]:
        """Return the waiting updates that the next write of ``carrier`` is to include.

        The write is stamped with the time ``at``. A lease counts from its request, so no later request may ride.
        """
        with self._mutex:
            turns = self._queues.get(carrier.turnstile.address)
            waiting = turns.updates if turns else ()
            riders = [
                update for update in waiting if update.rides and update.done is None and update.until.began_at <= at
            ]
            for update in riders:
                # After a second carrier, `self` stands for "several": it is none of them.
                update.carrier = carrier if update.carrier in (None, carrier) else self
            return riders

    def _wait(self, turns: _Turns, update: Update[Any]) -> Steps[bool]:
        """Wait until ``update`` is done or may begin. Return False if its time runs out first."""
        until = update.until
        while update.done is None and (first := turns.updates[0]) is not update:
            stuck_in_s = max(turns.since, first.until.expected_at) + STUCK_S - self._clock()
            if stuck_in_s <= 0:
                break
            if not first.until.is_failing:
                until.extend()
            if (spare_s := until.left_s - until.timeout_s / 2) <= 0:
                return False
            if not (yield Wait(update.alarm, max(LEAST_CALL_S, min(spare_s, stuck_in_s)))):
                break
        return True

    def _leave(self, turns: _Turns, update: Update[Any]) -> None:
        with self._mutex:
            updates = turns.updates
            if update not in updates:
                return
            had_turn = updates[0] is update
            updates.remove(update)
            if had_turn and updates:
                turns.since = self._clock()
                updates[0].alarm.ring()
