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
        """Whether the batch job knows which of its previously failed items to retry, and which to skip.

        That depends on the job's input. So it is False while any process is still adding input, and True
        once `decide` has been called.
        """
        return self._unlisted is not None

    def wait(self) -> None:
        """Postpone the choice between retrying and skipping the batch job's previously failed
        items, until `decide` is called.

        Call this while any process is still adding input. A failed item is retried only if the user supplies it again,
        and that is not known until the input is complete.
        """
        self._unlisted = None

    def decide(self, notes: JobNotes, state: JobState) -> None:
        """Decide to skip the previously failed items that the user has removed from a batch job's
        input, and to retry the others.

        Call this once all processes have finished adding their input. They save the ids of the removed items on the
        server, and ``notes`` is that saved data. ``state`` is the job's current state. It is used to ignore ids
        that an earlier run saved.
        """
        self._unlisted = notes.left_out(state)

    def action(self, item: JobItem) -> ItemAction:
        """Return what to do with a batch job's ``item``: `RUN`, `WAIT` or `LEAVE_OUT`.

        An item that has never failed gets `RUN`. An item that failed earlier is retried only if the user supplies it
        again. Such an item gets `WAIT` until the input is complete, and then `RUN` or `LEAVE_OUT`.
        """
        if self._notes is None or not (item.failed or item.id in self._notes.failed):
            return ItemAction.RUN
        if self._unlisted is None:
            return ItemAction.WAIT
        return ItemAction.LEAVE_OUT if item.id in self._unlisted else ItemAction.RUN

    def code(self, item: JobItem) -> int:
        """Return the exit code with which ``item`` failed in an earlier run of the job, or 1 if that is unknown."""
        return 1 if self._notes is None else self._notes.failed.get(item.id, 1)
