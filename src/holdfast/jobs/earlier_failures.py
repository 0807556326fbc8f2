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

    Only items that failed in an earlier run wait or are left out. The user may have removed such an item from the input
    before running the job again. It waits until all input has been read, and is left out if it is no longer there.
    """

    RUN = 1
    WAIT = 2
    LEAVE_OUT = 3


class EarlierFailures:
    """The policy that decides whether to retry an item that failed in an earlier run of a batch job.

    The item is skipped if the user has since removed it from the input. Several processes can each supply a part of the
    input. So the item has to wait until all of them have finished doing that.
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
        """Whether it is known which of the batch job's previously failed items to retry.

        This is True after `decide`. It becomes False again when a process starts to add more input, since that
        input may contain such items.
        """
        return self._unlisted is not None

    def wait(self) -> None:
        """Hold back the batch job's previously failed items until `decide` is called.

        Call this while any process is still adding input. An item is retried only if the input still contains it,
        and that is not known yet.
        """
        self._unlisted = None

    def decide(self, notes: JobNotes, state: JobState) -> None:
        """Determine which previously failed items of a batch job to skip. An item is skipped if it
        is no longer in the input.

        Call this once all processes have finished adding their input. ``notes`` is the record on the server that lists
        the missing items. That list counts only if it was written in the current run, according to the job's ``state``.
        """
        self._unlisted = notes.left_out(state)

    def action(self, item: JobItem) -> ItemAction:
        """Return what to do with a batch job's ``item``: run it now, wait, or leave it out.

        An item that has never failed is run. An item that failed in an earlier run waits until all input has been read.
        It is then run if the input still contains it, and left out otherwise.
        """
        if self._notes is None or not (item.failed or item.id in self._notes.failed):
            return ItemAction.RUN
        if self._unlisted is None:
            return ItemAction.WAIT
        return ItemAction.LEAVE_OUT if item.id in self._unlisted else ItemAction.RUN

    def code(self, item: JobItem) -> int:
        """Return the exit code with which ``item`` failed in an earlier run of the job, or 1 if that is unknown."""
        return 1 if self._notes is None else self._notes.failed.get(item.id, 1)
