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
        """Whether the list of failed work items to retry is final. It is final after `decide` has been called."""
        return self._unlisted is not None

    def wait(self) -> None:
        """Put a batch job's previously failed work items on hold, and return at once.

        They stay on hold until `decide` chooses which of them to retry.
        """
        self._unlisted = None

    def decide(self, notes: JobNotes, state: JobState) -> None:
        """Load the ids of the failed work items that a rerun of a batch job will skip. All
        other failed items are retried.

        ``notes`` is the server's record of those ids, and ``state`` identifies the run. Call this only after the job's
        whole input has been read.
        """
        self._unlisted = notes.left_out(state)

    def action(self, item: JobItem) -> ItemAction:
        """Return what a batch job should do with ``item``: `RUN`, `WAIT` or `LEAVE_OUT`.

        Only items that failed in an earlier run wait or are left out. They wait until `decide`
        has chosen which to retry.
        """
        if self._notes is None or not (item.failed or item.id in self._notes.failed):
            return ItemAction.RUN
        if self._unlisted is None:
            return ItemAction.WAIT
        return ItemAction.LEAVE_OUT if item.id in self._unlisted else ItemAction.RUN

    def code(self, item: JobItem) -> int:
        """Return the exit code with which ``item`` failed in an earlier run of the job, or 1 if that is unknown."""
        return 1 if self._notes is None else self._notes.failed.get(item.id, 1)
