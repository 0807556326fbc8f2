"""Combines similar warnings about locks into one log line, if they occur at about the same time."""

import contextlib
from collections import deque
from collections.abc import Callable, Sequence
from contextvars import Context

from ..._util.contexts import in_context, shared_by
from ..._util.messages import get_logger

log = get_logger("holdfast.renewer")

EVERY_S = 1.0
"""The first warning is logged at once, and further ones at most this often."""

NAMED = 3
"""How many locks a log line names. The others are counted."""

REASONS = 3
"""The most lines for one kind of warning, one for each cause. Locks with further causes join the first line."""


class ClaimWarnings:
    """Collects warnings from any thread, so that similar ones are logged in one line."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._waiting: deque[tuple[str, str, str, Context | None]] = deque()
        self._next_at = 0.0

    def add(self, message: str, claim: str, why: object, context: Context | None = None) -> None:
        """Buffer a warning. ``claim`` and ``why`` fill the two ``%s`` of ``message``."""
        self._waiting.append((message, claim, str(why), context))

    @property
    def due_at(self) -> float:
        """When to log the next batch, or infinity if no warning is buffered."""
        return self._next_at if self._waiting else float("inf")

    def write(self) -> None:
        """Log the buffered warnings if they are due."""
        if self._waiting and self._now() >= self._next_at:
            self.write_all()

    def write_all(self) -> None:
        """Log the buffered warnings now."""
        kinds: dict[str, dict[str, list[tuple[str, Context | None]]]] = {}
        with contextlib.suppress(IndexError):
            # Another thread may empty the queue meanwhile.
            for _ in range(len(self._waiting)):
                message, claim, why, context = self._waiting.popleft()
                reasons = kinds.setdefault(message, {})
                if why not in reasons and len(reasons) == REASONS:
                    why = next(iter(reasons))
                reasons.setdefault(why, []).append((claim, context))
        for message, reasons in kinds.items():
            for why, claims in reasons.items():
                # A line about the claims of several requests belongs to none of them.
                context = shared_by([context for _, context in claims])
                in_context(context, log.warning, message, some_of([name for name, _ in claims]), why, stacklevel=2)
        self._next_at = self._now() + EVERY_S


def some_of(names: Sequence[str]) -> str:
    """Join ``names`` with commas. A long list is cut short, as in "a, b, c and 12 others"."""
    left = len(names) - NAMED
    return ", ".join(names) if left <= 0 else f"{', '.join(names[:NAMED])} and {left:,} others"
