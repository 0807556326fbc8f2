"""Measures how long reassigned partitions take to reach their new owner processes.

The time at which the last one arrives is added to the stored history of ownership changes.
"""

import contextlib
from collections.abc import Sequence

from ...errors import StaleToken
from ...model import NEVER_S
from .. import cell as cells
from ..cell import CellOpening
from ..changes import ChangeStep
from ..session import Session
from . import stored_shares
from .assignment import Assignment
from .membership import partition_turnstile
from .worker import NOBODY

FIRST_S = 0.05
LONGEST_S = 60.0
"""The timing of the checks on whether reassigned partitions have reached their new owner processes.

The first check comes ``FIRST_S`` seconds after the reassignment. The checks stop after ``LONGEST_S`` seconds.
"""

CHECK_BATCH = 32
"""How many reassigned partitions to look up at once, to see whether their new owners have acquired them.

The next batch is looked up only after every partition in the current batch has been acquired.
"""

TRANSFERRED = "every partition is with its owner"
"""The step that completes the record of an assignment."""


class TransferTracker:
    """A stopwatch that runs until every reassigned partition is with its new owner."""

    def __init__(self, session: Session, name: str) -> None:
        self.check_at = NEVER_S
        self._session = session
        self._name = name
        self._moving: set[int] = set()
        self._made: tuple[CellOpening, Assignment] | None = None
        self._has_shares = False
        self._since = 0.0

    def follow(self, opening: CellOpening, assignment: Assignment, before: Assignment, has_shares: bool) -> None:
        """Start timing how long the partitions take to reach their owners in ``assignment``, which replaces ``before``.

        `check` stores that time through ``opening``. With ``has_shares``, that write must also update the header of the
        stored shares.
        """
        if assignment.away():  # the partitions that are reserved for an absent member have no owner
            self.forget()
            return
        self._made = opening, assignment
        self._moving = _in_transit(assignment, before)
        self._has_shares = has_shares
        self._since = self._session.runtime.now()
        self.check_at = self._since + FIRST_S

    def forget(self) -> None:
        """Stop timing, without saving a result."""
        self.check_at = NEVER_S

    def arrived(self, partition: int) -> None:
        """Record that this process has taken over ``partition``."""
        self._moving.discard(partition)

    async def check(self) -> None:
        """Check whether all members have taken over their new partitions. If so, save the time of that."""
        assert self._made is not None
        opening, assignment = self._made
        now = self._session.runtime.now()
        following_s = now - self._since
        self.check_at = now + max(FIRST_S, following_s / 2) if following_s < LONGEST_S else NEVER_S
        while self._moving:
            batch = sorted(self._moving)[:CHECK_BATCH]
            self._moving -= await self._with_owners(assignment, batch)
            if not self._moving.isdisjoint(batch):
                return
        self.check_at = NEVER_S
        *earlier, last = assignment.history
        step = ChangeStep(TRANSFERRED, self._session.runtime.wall())
        updated = assignment.with_history([*earlier, last._replace(steps=(*last.steps, step))])
        with contextlib.suppress(StaleToken):
            # The write is refused if another member has made a newer assignment.
            changes = [stored_shares.head(updated, opening.version + 1)] if self._has_shares else []
            await cells.put(self._session, opening, updated.dump(), changes)

    async def _with_owners(self, assignment: Assignment, partitions: Sequence[int]) -> set[int]:
        """Return those of ``partitions`` whose lock is held by the worker that ``assignment`` names."""
        engine = self._session.engine
        workers = assignment.workers
        looks = [engine.look(partition_turnstile(self._name, partition)) for partition in partitions]
        return {
            partition
            for partition, snapshot in zip(partitions, await self._session.call_many(looks), strict=True)
            if snapshot.admitted and snapshot.admitted[0].payload == workers[assignment.places[partition]].name.encode()
        }


def _in_transit(assignment: Assignment, before: Assignment) -> set[int]:
    """Return the partitions that may not be with their owners in ``assignment`` yet."""
    was_complete = any(step.what == TRANSFERRED for change in before.history[-1:] for step in change.steps)
    if was_complete:
        return set(assignment.moved(before))
    # A hung process may still keep a partition that an earlier assignment has moved.
    return {partition for partition, place in enumerate(assignment.places) if place != NOBODY}
