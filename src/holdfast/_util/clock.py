"""The clocks for timeouts and leases.

Test libraries such as freezegun fake the time by patching `time.monotonic` and `time.time` in every module that imports
them. They do not recognise the wrappers defined here. So leases follow the real time even while a test has frozen the
clock.
"""

import functools
import time
from collections.abc import Callable
from datetime import timedelta
from typing import overload

monotonic: Callable[[], float] = functools.partial(time.monotonic)
"""The seconds on a clock that never goes back. It may stop while the machine sleeps."""

wall: Callable[[], float] = functools.partial(time.time)
"""Returns the wall-clock time in seconds since 1970. It can jump when the system clock is adjusted."""

if hasattr(time, "clock_gettime"):
    monotonic = functools.partial(time.clock_gettime, time.CLOCK_MONOTONIC)
    wall = functools.partial(time.clock_gettime, time.CLOCK_REALTIME)

now: Callable[[], float] = monotonic
"""The clock by which leases expire. It never goes back, and does not stop while the machine sleeps."""

if hasattr(time, "CLOCK_BOOTTIME"):
    # On Linux, CLOCK_MONOTONIC stops while the machine sleeps, and CLOCK_BOOTTIME goes on.
    now = functools.partial(time.clock_gettime, time.CLOCK_BOOTTIME)

SHORTEST_TIMEOUT_S = 0.001
"""The timeout of a step whose deadline has passed. With 0, a socket would not block, and less than 0 is refused."""


def timeout_until(until: float, now: float) -> float:
    """Return the timeout in seconds of a step that must end at ``until``. Both times are on the caller's clock.

    The path of each request computes this in place with `SHORTEST_TIMEOUT_S`, which saves a call.
    """
    return max(SHORTEST_TIMEOUT_S, until - now)


@overload
def in_seconds(duration: float | timedelta) -> float: ...


@overload
def in_seconds(duration: float | timedelta | None) -> float | None: ...


@overload
def in_seconds[T](duration: timedelta | T) -> float | T: ...


def in_seconds(duration: object) -> object:
    """Return a `timedelta` as seconds, and any other value as it is, for the caller to check.

    Public functions call this on their durations, so that all code behind them sees only numbers.
    """
    return duration.total_seconds() if isinstance(duration, timedelta) else duration
