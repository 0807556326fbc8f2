"""The clocks for timeouts and leases.

Test libraries such as freezegun fake the time by patching `time.monotonic` and `time.time` in every module that imports
them. They do not recognise the wrappers defined here. So leases follow the real time even while a test has frozen the
clock.
"""

from __future__ import annotations

import functools
import time
from collections.abc import Callable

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
