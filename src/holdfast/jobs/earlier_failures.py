"""Decides whether to retry the items that failed in an earlier run of a batch job.

The user may have removed such an item from the input before running the job again. So the item is held back until the
new input has been read completely. It is retried only if it is still there.
"""

from __future__ import annotations

from enum import Enum

from .items import JobItem
from .notes import JobNotes
from .state import JobState


class ItemAction(Enum):
    """A batch job's decision about one work item: run it now, decide later, or skip it."""

    RUN = 1
    WAIT = 2
    LEAVE_OUT = 3


class EarlierFailures:
    """The retry policy for a batch job that the user runs again after failures.

    For example, a job processes a list of files and fails on one. The next run retries that file, unless the user
    gives a new list without it.
    """

    def __init__(self) -> None:
        self._notes: JobNotes | None = None
        self._unlisted: frozenset[str] | None = None

    def load(self, notes: JobNotes) -> None:
        """Remember which items failed in earlier runs of a batch job. This is called when this process joins the job.

        ``notes`` is the record on the server that lists these items.
        """
        self._notes = notes

    @property
    def are_decided(self) -> bool:
        """Whether a batch job has already chosen which failures from its earlier runs to retry."""
        return self._unlisted is not None

    def wait(self) -> None:
        """Suspend the retrying of failures from a batch job's earlier runs, until `decide` is called.
        This method does not block.
        """
        self._unlisted = None

    def decide(self, notes: JobNotes, state: JobState) -> None:
        """Choose which failures from a batch job's earlier runs to retry. All are retried, except those that
        ``notes`` marks as skipped.

        ``state`` identifies the job's current run. Call this only after all processes have uploaded their input.
        """
        self._unlisted = notes.left_out(state)

    def action(self, item: JobItem) -> ItemAction:
        """Return whether a batch job should run the work item ``item`` now, decide later, or skip it.

        Only an item that failed in an earlier run can be delayed or skipped.
        """
        if self._notes is None or not (item.failed or item.id in self._notes.failed):
            return ItemAction.RUN
        if self._unlisted is None:
            return ItemAction.WAIT
        return ItemAction.LEAVE_OUT if item.id in self._unlisted else ItemAction.RUN

    def code(self, item: JobItem) -> int:
        """Return the exit code with which ``item`` failed in an earlier run of the job, or 1 if that is unknown."""
        return 1 if self._notes is None else self._notes.failed.get(item.id, 1)
