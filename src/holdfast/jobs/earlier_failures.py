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
    """What a batch job does with a work item: run it, wait, or leave it out.

    Only items that failed in an earlier run can wait or be left out. The user may have removed them from the input
    since. So they wait while the input is read, and are left out if it no longer has them.
    """

    RUN = 1
    WAIT = 2
    LEAVE_OUT = 3


class EarlierFailures:
    """The policy for retrying the work items that failed in an earlier run of a batch job.

    An item is retried only if it is in this run's input too. So all such items wait until the
    whole input has been read.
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
        """Whether a restarted batch job has decided which of its failed work items to retry.

        It retries those that are still in its input, so this is False until the whole input has been read.
        """
        return self._unlisted is not None

    def wait(self) -> None:
        """Postpone the decision on which of a batch job's failed work items to retry. This only sets a flag.

        Call it while the job's input is still being read. An item is retried only if that input contains it.
        """
        self._unlisted = None

    def decide(self, notes: JobNotes, state: JobState) -> None:
        """Settle which failed work items a restarted batch job retries: all except those that the user
        has removed from its input.

        Call this once the whole input has been read. ``notes`` lists the removed items, and ``state``
        identifies the current run.
        """
        self._unlisted = notes.left_out(state)

    def action(self, item: JobItem) -> ItemAction:
        """Return what a batch job should do with the work item ``item``.

        The answer is `RUN`, unless the item failed in an earlier run. Such an item gets `WAIT` while the job's input is
        being read. It then gets `RUN` if the input still contains it, or `LEAVE_OUT` to skip it.
        """
        if self._notes is None or not (item.failed or item.id in self._notes.failed):
            return ItemAction.RUN
        if self._unlisted is None:
            return ItemAction.WAIT
        return ItemAction.LEAVE_OUT if item.id in self._unlisted else ItemAction.RUN

    def code(self, item: JobItem) -> int:
        """Return the exit code with which ``item`` failed in an earlier run of the job, or 1 if that is unknown."""
        return 1 if self._notes is None else self._notes.failed.get(item.id, 1)
