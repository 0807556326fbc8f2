"""Decides whether to retry the items that failed in an earlier run.

The user may have removed one from the input. So it waits until all input is read, and runs only if it is still there.
"""

from __future__ import annotations

from enum import Enum

from .items import JobItem
from .notes import JobNotes
from .state import JobState


class ItemAction(Enum):
    RUN = 1
    WAIT = 2
    LEAVE_OUT = 3


class EarlierFailures:
    """What one member knows of earlier failures."""

    def __init__(self) -> None:
        self._notes: JobNotes | None = None
        self._unlisted: frozenset[str] | None = None

    def load(self, notes: JobNotes) -> None:
        self._notes = notes

    @property
    def are_decided(self) -> bool:
        return self._unlisted is not None

    def wait(self) -> None:
        """Postpone the retries until `decide` is called. This does not block."""
        self._unlisted = None

    def decide(self, notes: JobNotes, state: JobState) -> None:
        """Retry all but those that ``notes`` leave out. Call this only once all input is published."""
        self._unlisted = notes.left_out(state)

    def action(self, item: JobItem) -> ItemAction:
        if self._notes is None or not (item.failed or item.id in self._notes.failed):
            return ItemAction.RUN
        if self._unlisted is None:
            return ItemAction.WAIT
        return ItemAction.LEAVE_OUT if item.id in self._unlisted else ItemAction.RUN

    def code(self, item: JobItem) -> int:
        """Return the exit code with which ``item`` failed, or 1 if that is unknown."""
        return 1 if self._notes is None else self._notes.failed.get(item.id, 1)
