"""Wait for a condition, asking so seldom that the service keeps the processor."""

import time
from collections.abc import Callable

PATIENCE_S = 90.0


def comes_true(condition: Callable[[], bool], within_s: float = PATIENCE_S, every_s: float = 0.1) -> bool:
    deadline = time.monotonic() + within_s
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(every_s)
    return True
