"""What a client knows of the time in a backend. `stamps` decides by it when claims expire.

All times in memory are by the client's own clock. Another clock is known only by a reading of it.
"""

import os
import sys
from collections.abc import Callable
from typing import NamedTuple

from ...errors import HoldfastError
from ...model import NEVER_S
from ..common.queue_change import QueueTime
from ..sqlite.clock import boot_id
from .steps import Ask, Steps

DRIFT_SHARE = 0.01
"""By how much the speeds of two clocks may differ."""

REFRESH_S = 10.0
"""The age at which a reading of the backend's clock is repeated."""

SKEW_S = 25.0
"""By how much two rough times of one moment may differ, because they have whole seconds or come from two servers."""

JUMP_S = 2.0
"""A clock that has moved against another one by more than this was set."""

EXACT = "time"
ROUGH = "rough_time"
"""The names of a backend's clocks, which are those of the methods of `DocumentStore` that read them."""


class Reading(NamedTuple):
    """A clock showed ``told`` at some moment from ``sent`` to ``answered``, which are by the client's clock."""

    clock: str
    told: float
    sent: float
    answered: float
    skew_s: float = 0.0
    """By how much other clients' readings of this clock may differ."""
    lag_s: float = 0.0
    """How far this client has seen the clock go back. The backend's other servers may not have followed."""

    def earliest(self, now: float) -> float:
        return self.told + now - self.answered

    def latest(self, now: float) -> float:
        return self.told + (now - self.sent) * (1 + DRIFT_SHARE)


class Timing:
    """One client's clocks, and its last reading of the backend's."""

    def __init__(self, clock: Callable[[], float], wall: Callable[[], float], machine: str) -> None:
        self.now = clock
        self._wall = wall
        self._machine = machine
        self._methods: tuple[str, ...] = (EXACT, ROUGH)
        self._reading: Reading | None = None
        self._asked_at = -NEVER_S
        self._booted_at = 0.0

    @property
    def is_exact(self) -> bool:
        """Whether the backend tells its exact time."""
        reading = self._reading
        return reading is not None and reading.clock == EXACT

    @property
    def is_stale(self) -> bool:
        """Whether the backend's clock must be read again. After a suspension, only the wall clock may show that."""
        now = self.now()
        is_old = now - self._asked_at >= REFRESH_S or abs(self._wall() - now - self._booted_at) > JUMP_S
        return is_old and bool(self._methods)

    def read(self, ask: Ask) -> Steps[None]:
        """Read the backend's clock. The first call finds out which kind it has, if any."""
        sent = self.now()
        booted_at = self._wall() - self.now()
        reading = None
        for method in self._methods:
            if (told := (yield from ask(method))) is not None:
                reading = Reading(method, told, sent, self.now(), SKEW_S * (method == ROUGH))
                break
        if sent < self._asked_at:
            return  # the clock may have been set back before the newer reading
        if self._asked_at == -NEVER_S:
            self._methods = () if reading is None else (reading.clock,)
        if reading is not None and reading.clock == ROUGH and self._reading is not None:
            reading = reading._replace(lag_s=_lag_s(self._reading, reading))
        self._reading = reading
        self._asked_at = sent
        self._booted_at = booted_at

    def reading(self) -> Reading:
        """Return the last reading of the backend's clock. If the backend has none, this machine's stands in for it."""
        if (reading := self._reading) is not None:
            return reading
        now = self.now()
        # Machines from one snapshot have the same id. They differ in how long ago they seem to have started.
        return Reading(f"{self._machine}@{self._wall() - now:.2f}", now, now, now, 0.01)

    def shift_s(self) -> float:
        """Return what turns a time in memory into a date: by the backend's clock if it is exact, else by our own."""
        reading = self._reading
        return reading.earliest(0.0) if reading is not None and reading.clock == EXACT else self._wall() - self.now()

    def moment(self) -> QueueTime:
        """Return the present time, and the date for a new token."""
        now = self.now()
        reading = self._reading
        date = self._wall()
        if reading is not None:
            # A rough time is too coarse to order tokens, but it limits the harm of a wall clock that is late.
            date = reading.latest(now) if reading.clock == EXACT else max(date, reading.earliest(now))
        return QueueTime(now, date * 1e6)


def _lag_s(before: Reading, reading: Reading) -> float:
    """Return how far the clock is behind its earlier readings, counting only steps that no drift or delay explains."""
    now = reading.answered
    blur_s = JUMP_S + DRIFT_SHARE * (now - before.sent) + (before.answered - before.sent) + (now - reading.sent)
    back_s = before.earliest(now) - reading.told
    return max(0.0, before.lag_s + back_s) if abs(back_s) > blur_s else before.lag_s


def machine_id() -> str:
    """Return an id of this machine that changes when the machine restarts."""
    if sys.platform == "linux":
        try:
            # A container with a time namespace of its own has another clock.
            return f"{boot_id()[:18]}{os.readlink('/proc/self/ns/time').removeprefix('time:')}"
        except OSError, HoldfastError:
            pass
    return os.urandom(9).hex()
