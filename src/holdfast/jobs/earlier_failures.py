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
    """What to do with an item of a batch job: run it, wait, or leave it out.

    `WAIT` and `LEAVE_OUT` apply only to items that failed in an earlier run. Such an item is retried only if
    the user supplies it again. `WAIT` means that the new input is still being read. `LEAVE_OUT` means that the
    item was not in the new input.
    """

    RUN = 1
    WAIT = 2
    LEAVE_OUT = 3


class EarlierFailures:
    """The policy that decides whether to retry an item that failed in an earlier run of a batch job.

    The item is retried only if it is also in the current run's input. Any of the job's processes may supply it. So the
    decision is postponed until every process has read all of its input.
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
        """Whether the list of previously failed items to skip in this batch job is final.

        `decide` makes this True. `wait` makes it False again when more input arrives, since the user may be
        resubmitting a failed item.
        """
        return self._unlisted is not None

    def wait(self) -> None:
        """Make the batch job's previously failed items wait. None is retried or skipped until
        `decide` has chosen which to skip.

        Call this while any process is still adding input. A failed item is retried only if it turns up in that input.
        """
        self._unlisted = None

    def decide(self, notes: JobNotes, state: JobState) -> None:
        """Settle which previously failed items of a batch job to skip: those that the user has removed from the input.

        Call this once all processes have finished adding their input. ``notes`` has the list of removed items, as
        stored on the server. ``state`` identifies the job's current run. A list from an earlier run is ignored.
        """
        self._unlisted = notes.left_out(state)

    def action(self, item: JobItem) -> ItemAction:
        """Return what to do with a batch job's ``item``: run it now, wait, or leave it out.

        An item that has never failed is run. An item that failed in an earlier run is still stored on the
        server. It waits until the current run's input has been read. It is then run if the user has supplied it
        again, and left out otherwise.
        """
        if self._notes is None or not (item.failed or item.id in self._notes.failed):
            return ItemAction.RUN
        if self._unlisted is None:
            return ItemAction.WAIT
        return ItemAction.LEAVE_OUT if item.id in self._unlisted else ItemAction.RUN

    def code(self, item: JobItem) -> int:
        """Return the exit code with which ``item`` failed in an earlier run of the job, or 1 if that is unknown."""
        return 1 if self._notes is None else self._notes.failed.get(item.id, 1)
