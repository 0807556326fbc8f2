"""The clocks of a simulated machine. They are derived from the simulation's global time, but can drift and jump."""

from typing import Any

from .scheduler import Act, Process, Scheduler

EPOCH_S = 1_700_000_000.0
"""The Unix time, in seconds, at which each simulated run starts."""

DRIFT = 0.0049
"""The largest error in the speed of a healthy clock: it may run 0.49 % fast or slow.

The speeds of two such clocks differ by less than 1 %. That is the safety margin by which clients shorten their leases
(`core.claim_state.DRIFT_SHARE`).
"""


class _Alarm:
    """A timer on a simulated machine. It calls ``act(arg)`` when the machine's clock reaches the time ``local``."""

    __slots__ = ("act", "arg", "local", "process")

    def __init__(self, local: float, process: Process, act: Act, arg: Any) -> None:
        self.local = local
        self.process = process
        self.act = act
        self.arg = arg


class Clock:
    """The clocks of one simulated machine: a monotonic one (``now``) and a wall clock (``wall``).

    Faults may set the wall clock back.
    """

    __slots__ = ("_alarms", "_earlier", "_offset", "_own_rate", "_scheduler", "_wall", "rate")

    def __init__(self, scheduler: Scheduler, rate: float, began: float, wall: float) -> None:
        self._scheduler = scheduler
        self.rate = self._own_rate = rate
        self._offset = began - rate * scheduler.now
        self._wall = wall - began
        self._alarms: dict[_Alarm, None] = {}  # alarms that are still to come
        self._earlier: list[tuple[float, float, float]] = []  # the time of each change, and the offset and rate before

    def now(self) -> float:
        """Return the time of the monotonic clock."""
        return self._offset + self.rate * self._scheduler.now

    def wall(self) -> float:
        """Return the time of the wall clock, which drifts and leaps with the monotonic one."""
        return self._wall + self.now()

    def true(self, local: float) -> float:
        """Return the simulation's time at which this clock shows ``local``.

        A nanosecond is added, so that a task which waits until then does not wake too early and wait again.
        """
        when = (local - self._offset) / self.rate
        for changed_at, offset, rate in reversed(self._earlier):  # a change does not move what came before it
            if when >= changed_at:
                break
            when = min(changed_at, (local - offset) / rate)
        return when + 1e-9

    def at(self, local: float, process: Process, act: Act, arg: Any = None) -> None:
        """Run an action when this clock shows ``local``, even if the clock becomes faster or slower meanwhile."""
        alarm = _Alarm(local, process, act, arg)
        self._alarms[alarm] = None
        self._plan(alarm)

    def _plan(self, alarm: _Alarm) -> None:
        """Schedule the timer ``alarm`` for the moment when this clock will reach its due time,
        assuming no change of speed.
        """
        scheduler, when = self._scheduler, self.true(alarm.local)
        scheduler.at(max(scheduler.now, when), alarm.process, self._ring, alarm)

    def _ring(self, alarm: _Alarm) -> None:
        """Fire the timer ``alarm`` if it is due and has not fired yet.

        Timers are rescheduled whenever the clock jumps or changes speed, so this may be called
        too early or more than once.
        """
        if alarm in self._alarms and self.now() >= alarm.local:
            del self._alarms[alarm]
            alarm.act(alarm.arg)

    def _reschedule(self) -> None:
        """Schedule all actions again after the clock has changed."""
        for alarm in self._alarms:
            self._plan(alarm)

    def step_wall(self, by_s: float) -> None:
        """Set the wall clock forward or back."""
        self._wall += by_s

    def leap(self, by_s: float) -> None:
        """Make the monotonic clock jump by ``by_s`` seconds. No real monotonic clock should do this.

        A negative jump simulates a clock that stood still while its machine was suspended.
        """
        self._earlier.append((self._scheduler.now, self._offset, self.rate))
        self._offset += by_s
        self._reschedule()

    def drift(self, rate: float) -> None:
        """Set the speed of the clock. For example, a ``rate`` of 1.1 makes it run 10 % fast.

        Leases are only safe while the rate is between ``1 - DRIFT`` and ``1 + DRIFT``.
        """
        now = self.now()
        self._earlier.append((self._scheduler.now, self._offset, self.rate))
        self.rate = rate
        self._offset = now - rate * self._scheduler.now
        self._reschedule()

    def mend(self) -> None:
        """Let the clock run at its original speed again."""
        self.drift(self._own_rate)
