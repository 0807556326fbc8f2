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
        """Postpone the retries of work items that failed in a batch job's earlier run, until `decide` is called. This
        only sets a flag, and does not block.
        """
        self._unlisted = None

    def decide(self, notes: JobNotes, state: JobState) -> None:
        """Decide which failed work items a rerun of a batch job will retry: all except those on
        the skip list in ``notes``.

        ``notes`` comes from the server, and ``state`` identifies the run. Call this only after the job's
        whole input has been read.
        """
        self._unlisted = notes.left_out(state)

    def action(self, item: JobItem) -> ItemAction:
        """Return what a batch job should do with ``item``: `RUN` it, `WAIT` with it, or `LEAVE_OUT` the item.

        An item that has not failed in an earlier run always gets `RUN`. A failed one gets `WAIT` until `decide` is
        called. After that it gets `RUN`, or `LEAVE_OUT` if it is on the job's skip list.
        """
        if self._notes is None or not (item.failed or item.id in self._notes.failed):
            return ItemAction.RUN
        if self._unlisted is None:
            return ItemAction.WAIT
        return ItemAction.LEAVE_OUT if item.id in self._unlisted else ItemAction.RUN

    def code(self, item: JobItem) -> int:
        """Return the exit code with which ``item`` failed in an earlier run of the job, or 1 if that is unknown."""
        return 1 if self._notes is None else self._notes.failed.get(item.id, 1)
