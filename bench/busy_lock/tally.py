"""What one process notes about a round. All times are of the monotonic clock, which processes share."""

import time
from collections import Counter
from typing import NamedTuple

import holdfast

from ..rush.tally import Refused


class Window(NamedTuple):
    """The time in which sales count. Callers begin a little earlier, and finish their last call afterwards."""

    start: float
    end: float


class Report(NamedTuple):
    """A process's round. Only ``sales`` is limited to the window."""

    sales: int
    confirmed: int
    """The calls that returned a sale."""
    longest_s: float
    cpu_s: float
    errors: Counter[str]


class Tally:
    """The calls of one round. Threads share it without a mutex, so it only appends to lists."""

    def __init__(self, window: Window) -> None:
        self.window = window
        self._cpu_before_s = time.process_time()
        self._sold_at: list[float] = []
        self._waits_s: list[float] = []
        self._errors: list[str] = []

    def note_sale(self, began: float) -> None:
        now = time.monotonic()
        self._sold_at.append(now)
        self._waits_s.append(now - began)

    def note_failure(self, began: float, error: Exception) -> None:
        self._waits_s.append(time.monotonic() - began)
        if not isinstance(error, holdfast.AcquireTimeout | Refused):
            self._errors.append(type(error).__name__)

    def report(self) -> Report:
        return Report(
            cpu_s=time.process_time() - self._cpu_before_s,
            sales=sum(self.window.start <= at < self.window.end for at in self._sold_at),
            confirmed=len(self._sold_at),
            longest_s=max(self._waits_s, default=0.0),
            errors=Counter(self._errors),
        )
