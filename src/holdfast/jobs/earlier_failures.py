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
    """What a batch job does with one of its input lines.

    A line is normally `RUN`. When the user reruns a job, a line that failed last time must `WAIT` until all input is
    read. If the user has removed it from the input, the result is `LEAVE_OUT`.
    """

    RUN = 1
    WAIT = 2
    LEAVE_OUT = 3


class EarlierFailures:
    """The retry policy for input lines that failed in an earlier run of a batch job.

    A failed line is retried if the user submits it again, and skipped otherwise. That is known only after all worker
    processes have read their input.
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
        """Whether it is known yet which failed work items a rerun of a batch job will retry.

        It retries those that the user submits again, so this is False until all submissions are in.
        """
        return self._unlisted is not None

    def wait(self) -> None:
        """Put the failed work items from a batch job's earlier runs on hold. This method does not block.

        Call it while the user is still submitting items, because only resubmitted ones are to be retried.
        """
        self._unlisted = None

    def decide(self, notes: JobNotes, state: JobState) -> None:
        """Load the final list of failed work items that a rerun of a batch job will skip, because the
        user did not resubmit them.

        Call this once all submissions are in. ``notes`` contains the list, and ``state`` identifies the current run.
        """
        self._unlisted = notes.left_out(state)

    def action(self, item: JobItem) -> ItemAction:
        """Return whether to run ``item``, one work item of a batch job: `RUN`, `WAIT` or `LEAVE_OUT`.

        A item that failed in an earlier run is run only if the user has resubmitted it. Until that is known, the answer
        is `WAIT`. All other items get `RUN`.
        """
        if self._notes is None or not (item.failed or item.id in self._notes.failed):
            return ItemAction.RUN
        if self._unlisted is None:
            return ItemAction.WAIT
        return ItemAction.LEAVE_OUT if item.id in self._unlisted else ItemAction.RUN

    def code(self, item: JobItem) -> int:
        """Return the exit code with which ``item`` failed in an earlier run of the job, or 1 if that is unknown."""
        return 1 if self._notes is None else self._notes.failed.get(item.id, 1)
