"""Lets a test make this process's wall clock jump forward or back. Call `install` before other
modules import `time.time`.

Leases use the monotonic clock, which such a jump does not affect. So a jump reveals code that relies on the wall clock
by mistake. The clocks of servers are not changed, since that needs root or libfaketime.
"""

import time
from collections.abc import Callable


def install() -> Callable[[float], None]:
    """Replace `time.time` and `time.time_ns` with a clock that a test can shift forward or back.

    Return a function that sets how many seconds this clock is ahead of the real one.
    """
    real = time.time
    real_ns = time.time_ns
    offset_s = 0.0

    def step(by_s: float) -> None:
        nonlocal offset_s
        offset_s = by_s

    time.time = lambda: real() + offset_s
    time.time_ns = lambda: real_ns() + int(offset_s * 1e9)
    return step
