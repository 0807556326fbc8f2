"""``--keep-order``: starts items in the order of the input, and prints and records them in the order of their starts.

An item is recorded only after its output is printed. So a job that is resumed goes on where its output ended.
"""

import math
import threading
from collections import deque
from collections.abc import Sequence
from typing import override

from ...model import NEVER_S
from .items import BLOCK_ITEMS, JobItem
from .job_input import JobInput
from .partition import OwnedPartition
from .partitions import OwnedPartitions, PrintTurn, WorkerTask
from .records import JobRecords


class OrderedPartitions(OwnedPartitions):
    """Merges the partitions' items by their position in ``given``. Those that it lacks come last."""

    def __init__(self, records: JobRecords, owner: str, given: JobInput) -> None:
        super().__init__(records, owner)
        self.allowed = -1.0
        self._given = given
        self._turns: deque[PrintTurn] = deque()
        self._printing = threading.Lock()

    def allow(self, position: float) -> None:
        """Let items up to ``position`` start. All of them must be published, and their partitions due to be loaded."""
        with self._changed:
            if position > self.allowed:
                self.allowed = position
                for part in self._live.values():
                    if part.fresh and part.fresh[-1].position == math.inf:
                        self._sort(part)
                self._changed.notify_all()

    @override
    def loaded(self, part: OwnedPartition, items: Sequence[JobItem] | None) -> None:
        with self._changed:
            super().loaded(part, items)
            self._sort(part)

    def _sort(self, part: OwnedPartition) -> None:
        items = (
            item._replace(position=self._given.position(item.id)) if item.position == math.inf else item
            for item in part.fresh
        )
        part.fresh = deque(sorted(items, key=lambda item: item.position))

    @override
    def next_task(self, count: int, room: int) -> WorkerTask | None:
        # Load a block ahead, since the lines that a later run has added are in later blocks.
        return super().next_task(BLOCK_ITEMS, room)

    @override
    def _find_task(self, count: int, room: int, now: float) -> WorkerTask | None:
        usable = [part for part in self._live.values() if not (part.closing or part.lost)]
        for part in usable:
            if part.load_at <= now and part.needs_block(count):
                part.begin_load()
                return WorkerTask(part, (), 0)
            postponed, tries = part.take(0, room, now)
            if postponed:
                return self._with_turn(part, postponed[0], tries)
        if any(part.loading or (part.load_at < NEVER_S and part.needs_block(count)) for part in usable):
            return None
        first = min((part for part in usable if part.fresh), key=lambda part: part.fresh[0].position, default=None)
        if first is None or first.fresh[0].position > self.allowed:
            return None
        return self._with_turn(first, first.fresh.popleft(), 0)

    def _with_turn(self, part: OwnedPartition, item: JobItem, tries: int) -> WorkerTask:
        turn = PrintTurn(part)
        self._turns.append(turn)
        return WorkerTask(part, [item], tries, turn)

    def end_turn(self, turn: PrintTurn) -> None:
        """Print and record ``turn`` once all before it have ended. Until then, its partition is not handed over."""
        # After a stop, the next run begins with this item, so nothing behind it may be printed.
        turn.is_over = turn.record is not None or not self.stopping
        while True:
            with self._printing:
                if not self._turns or not self._turns[0].is_over:
                    return
                first = self._turns[0]
                if first.print is not None and not first.partition.lost:
                    first.print()
                self._turns.popleft()
            if first.record is not None:
                first.record()
            self.task_done(first.partition)
