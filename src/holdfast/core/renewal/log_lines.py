"""Combines similar warnings about locks into one log line, if they occur at about the same time."""

from __future__ import annotations

import contextlib
from collections import deque
from collections.abc import Callable, Sequence

from ..._util.messages import get_logger

log = get_logger("holdfast.renewer")

EVERY_S = 1.0
"""Warnings about leases are buffered, and logged at most once in this many seconds. The first
warning is logged at once.
"""

NAMED = 3
"""How many locks a log line names. The others are counted."""

REASONS = 3
"""The maximum number of log lines in one batch of similar warnings about locks, such as "renewal failed".

Each line gives one cause, and names the locks that it affected. Once this limit is reached, locks with any other cause
are added to the first line.
"""


class ClaimWarnings:
    """Collects warnings about leases, so that similar ones are logged in one line."""

    # Any thread may add a warning.

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._waiting: deque[tuple[str, str, str]] = deque()
        self._next_at = 0.0

    def add(self, message: str, claim: str, why: object) -> None:
        """Buffer a warning about a lock, so that similar warnings can be logged in one line.

        ``message`` is a template such as "release of %s failed: %s". ``claim`` is the lock's name, and fills the first
        ``%s``. ``why`` is the reason, and fills the second.
        """
        self._waiting.append((message, claim, str(why)))

    @property
    def due_at(self) -> float:
        """The time at which to log the next batch of warnings, such as "lease renewal failed". Infinity
        if no warning is buffered.
        """
        return self._next_at if self._waiting else float("inf")

    def write(self) -> None:
        """Log the buffered warnings, such as "lease renewal failed", as one batch.

        To avoid flooding the log, do nothing if the previous batch was logged only a moment ago.
        """
        if self._waiting and self._now() >= self._next_at:
            self.write_all()

    def write_all(self) -> None:
        """Log all collected warnings about leases now, combining similar ones into one line."""
        kinds: dict[str, dict[str, list[str]]] = {}
        with contextlib.suppress(IndexError):
            # Another thread may empty the queue of warnings at the same time, in which case
            # `popleft` raises IndexError.
            for _ in range(len(self._waiting)):
                message, claim, why = self._waiting.popleft()
                reasons = kinds.setdefault(message, {})
                if why not in reasons and len(reasons) == REASONS:
                    why = next(iter(reasons))
                reasons.setdefault(why, []).append(claim)
        for message, reasons in kinds.items():
            for why, claims in reasons.items():
                log.warning(message, some_of(claims), why)
        self._next_at = self._now() + EVERY_S


def some_of(names: Sequence[str]) -> str:
    """Join ``names`` with commas. A long list is cut short, as in "a, b, c and 12 others"."""
    left = len(names) - NAMED
    return ", ".join(names) if left <= 0 else f"{', '.join(names[:NAMED])} and {left:,} others"
