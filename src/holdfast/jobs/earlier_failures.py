"""Items that failed in an earlier run of a job: they wait for the corrected input, which may no longer have them."""

from __future__ import annotations

from enum import Enum

from .items import JobItem
from .notes import JobNotes
from .state import JobState


class ItemAction(Enum):
    """What to do with an input item that may have failed in an earlier run of a batch job.

    The item is either run, held back until the whole new input is known, or left out because that
    input no longer contains it.
    """

    RUN = 1
    WAIT = 2
    LEAVE_OUT = 3


class EarlierFailures:
    """The policy that decides whether an item that failed in an earlier run of a batch job is run again.

    While any process is still adding its input to the job, such an item is held back, because it is not yet known
    whether the input still contains it. If the user has meanwhile removed the item from the input, it is skipped.
    """

    def __init__(self) -> None:
        self._notes: JobNotes | None = None
        self._unlisted: frozenset[str] | None = None

    def load(self, notes: JobNotes) -> None:
        """Remember which items failed in earlier runs of a batch job, as listed in the job's stored ``notes``.

        This is called when this process joins the job.
        """
        self._notes = notes

    @property
    def are_decided(self) -> bool:
        """Whether it has been decided which previously failed items of the batch job to run again.

        Calling `decide` makes this True, and calling `wait` makes it False again.
        """
        return self._unlisted is not None

    def wait(self) -> None:
        """Postpone the decision whether to rerun the items that failed in an earlier run of the batch job. They are not
        run until `decide` is called.

        This is used while a process is still adding input to the job.
        """
        self._unlisted = None

    def decide(self, notes: JobNotes, state: JobState) -> None:
        """Decide which previously failed items of a batch job will not be retried: those that are missing from
        the input of the current run.

        Call this once all processes have finished adding their input. ``notes`` is the job's stored record of failed
        items, and ``state`` identifies the current run.
        """
        self._unlisted = notes.left_out(state)

    def action(self, item: JobItem) -> ItemAction:
        """Return what to do with a job's ``item``: run it now, wait, or leave it out.

        An item that failed in an earlier run of the job waits until it is known whether the current input still
        contains it. It is left out if not.
        """
        if self._notes is None or not (item.failed or item.id in self._notes.failed):
            return ItemAction.RUN
        if self._unlisted is None:
            return ItemAction.WAIT
        return ItemAction.LEAVE_OUT if item.id in self._unlisted else ItemAction.RUN

    def code(self, item: JobItem) -> int:
        """Return the exit code with which ``item`` failed in an earlier run of the job, or 1 if that is unknown."""
        return 1 if self._notes is None else self._notes.failed.get(item.id, 1)
