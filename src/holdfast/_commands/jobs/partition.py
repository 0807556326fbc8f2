"""One partition of a job in the process that owns it: loads its items and records their outcomes."""

import heapq
import json
import threading
import time
from collections import deque
from collections.abc import Iterator, Sequence
from typing import Any

from ...errors import LeaseLost, OutcomeUnknown, Unavailable
from ...model import NEVER_S, Change
from ...sync import Lease, OpenCell
from .items import JobItem, grouped, take_batch
from .publishing import read_block
from .records import JobRecords
from .running_command import CommandOutcome
from .state import JobState, PartitionCounters, PublishedInput

RESEND_S = 0.3
"""How long to wait before another request is sent to an engine that does not answer."""

WRITE_ITEMS = 500
"""The most outcomes in one write."""

WAITING = 1000
"""How many failed items may wait for their next try before no more items are loaded."""


class OwnedPartition:
    """The work queue of one partition.

    Only `load`, `record`, `fail` and `hand_over` are thread-safe. For the rest, hold the mutex of `OwnedPartitions`.
    """

    def __init__(self, records: JobRecords, partition: int, lease: Lease, owner: str) -> None:
        self.partition = partition
        self.lease = lease
        self.active = 0  # how many threads work on it
        self.loading = False
        # No item may start any more: the partition is being handed over, or its lease has ended.
        self.closing = False
        # When to load the next block; never if none is left.
        self.load_at = 0.0
        # How many blocks were published at the last load.
        self.blocks = 0
        # Whether the previous owner died.
        self.inherited = False
        self.fresh: deque[JobItem] = deque()
        self._retries: list[tuple[float, int, JobItem]] = []  # (time of the retry, tries so far, item)
        self._records = records
        self._owner = owner
        self._lock = threading.Lock()
        self._opened: OpenCell | None = None
        self._counters = PartitionCounters()
        # The number of the last block loaded.
        self._loaded = 0
        # The ids of the loaded, unfinished items, by block.
        self._left: dict[int, set[str]] = {}

    @property
    def lost(self) -> bool:
        """Whether the lease has ended, even by a release."""
        return self.lease.state in ("LOST", "RELEASED")

    @property
    def done(self) -> int:
        """How many items are completed; 0 until the first `load`."""
        return self._counters.done

    @property
    def is_open(self) -> bool:
        """Whether `load` has opened the cell of outcomes."""
        return self._opened is not None

    @property
    def idle(self) -> bool:
        """Whether nothing is running, queued, or left to load."""
        return not (self.fresh or self._retries or self.active) and self.load_at == NEVER_S

    @property
    def has_retries(self) -> bool:
        return bool(self._retries)

    def due_at(self, count: int) -> float:
        """Return the monotonic time of the next retry, or of the next load if that is needed and earlier."""
        load_at = self.load_at if self.needs_block(count) else NEVER_S
        return min(load_at, self._retries[0][0] if self._retries else NEVER_S)

    def needs_block(self, count: int) -> bool:
        """Return whether fewer than ``count`` items are queued, and another block may be loaded."""
        return not self.loading and len(self.fresh) < count and len(self._retries) < WAITING

    def take(self, count: int, room: int, now: float) -> tuple[list[JobItem], int]:
        """Remove up to ``count`` items or ``room`` bytes, and return them with the number of their earlier tries."""
        if self._retries and self._retries[0][0] <= now:
            # A batch fails as a whole, so an item that has failed is retried alone.
            _, tries, item = heapq.heappop(self._retries)
            return [item], tries
        if self.loading and len(self.fresh) < count:
            return [], 0
        return take_batch(self.fresh, count, room), 0

    def begin_load(self) -> None:
        """Note that a thread is about to `load`, so that no other does."""
        self.load_at = NEVER_S
        self.loading = True

    def add(self, items: Sequence[JobItem]) -> None:
        self.fresh.extend(items)
        if self._loaded < self.blocks:
            self.load_at = 0.0

    def retry(self, item: JobItem, tries: int, at: float) -> None:
        """Schedule a retry at the monotonic time ``at``. ``tries`` counts the attempts so far."""
        heapq.heappush(self._retries, (at, tries, item))

    def is_behind(self, published: PublishedInput, state: JobState) -> bool:
        """Return whether new blocks were published, or a retry of the failed items was asked for."""
        return self.blocks != published.blocks or self._counters.retrial != state.retrials

    def load(self, state: JobState) -> list[JobItem]:
        """Load the next block, and return its items that have no outcome and are not queued yet.

        The first call that finds input opens the cell of outcomes, which fences off earlier owners. Raises `StaleToken`
        or `LeaseLost` if the partition is lost, and `Unavailable`.
        """
        with self._lock:
            if self._opened is None:
                if not read_block(self._records, state, self.partition, 0)[0].blocks:
                    return []
                self._open(state)
            if self._counters.retrial != state.retrials:
                if self._counters.failed:
                    # The failed items to retry can be in any block.
                    self._loaded = 0
                self._counters = self._counters._replace(failed=0, retrial=state.retrials)
            published, items = read_block(self._records, state, self.partition, self._loaded + 1)
            self.blocks = published.blocks
            if items:
                self._loaded += 1
                if self._loaded <= self._counters.begun_blocks:
                    items = self._without_outcome(items)
                if items:
                    self._left.setdefault(self._loaded, set()).update(item.id for item in items)
            return items

    def _open(self, state: JobState) -> None:
        """Open the cell of outcomes, and go on where the previous owner has stopped."""
        self._opened = self._records.outcome_cell(state, self.partition).open(self.lease)
        self._counters = PartitionCounters.load(self._opened.value)
        self._loaded = self._counters.finished_blocks
        self.inherited = self._counters.owner not in ("", self._owner)

    def _without_outcome(self, items: Sequence[JobItem]) -> list[JobItem]:
        """Return those of the last block's ``items`` that are neither done, dead nor queued."""
        assert self._opened is not None
        block_key = f"#{self._loaded}"
        found = self._opened.entries([block_key, *(item.id for item in items)])
        in_memory = self._left.get(self._loaded, ())
        left = [item for item in items if item.id not in found and item.id not in in_memory]
        if block_key not in found:  # no item of this block has ever failed for good
            return left
        failures = self._opened.entries(["!" + item.id for item in left])
        dead = {key[1:] for key, data in failures.items() if json.loads(data)["retrial"] == self._counters.retrial}
        return [item._replace(failed="!" + item.id in failures) for item in left if item.id not in dead]

    def record(self, done: Sequence[JobItem], outcome: CommandOutcome, tries: int) -> Iterator[int]:
        """Record the items of a successful command, and yield after each write how many it held.

        An existing result is never overwritten. Raises `StaleToken` or `LeaseLost` if the partition is lost.
        """
        changes: list[Change] = []
        for number, item in enumerate(done):
            record: dict[str, Any] = {"code": 0}
            if outcome.outputs:
                record["out"] = outcome.outputs[number]
            if number in outcome.cut:
                record["cut"] = True
            if outcome.note:
                record["note"] = outcome.note
            record |= {"member": self._owner, "token": self.lease.token, "attempts": tries}
            changes.append(Change(item.id, json.dumps(record).encode(), True))
        for group in grouped(zip(done, changes, strict=True), lambda pair: len(pair[1].value or b""), WRITE_ITEMS):
            old_failures = [Change("!" + item.id, None) for item, _ in group if item.failed]
            with self._lock:
                counters = self._counters._replace(done=self._counters.done + len(group))
                self._settle([item for item, _ in group], counters, [change for _, change in group] + old_failures)
            yield len(group)

    def fail(self, item: JobItem, outcome: CommandOutcome, tries: int) -> None:
        """Record that an item has failed for good. Raises `StaleToken` or `LeaseLost` if the partition is lost."""
        with self._lock:
            record = {"code": outcome.code, "attempts": tries, "member": self._owner, "retrial": self._counters.retrial}
            if outcome.note:
                record["note"] = outcome.note
            changes = [Change("!" + item.id, json.dumps(record).encode()), Change(f"#{item.block}", b"")]
            self._settle([item], self._counters._replace(failed=self._counters.failed + 1), changes)

    def _settle(self, items: Sequence[JobItem], counters: PartitionCounters, changes: Sequence[Change]) -> None:
        """Write ``changes`` and ``counters`` atomically. If this raises, do not use the object again."""
        for item in items:
            left = self._left[item.block]
            left.discard(item.id)
            if not left:
                del self._left[item.block]
        finished = min([self._loaded + 1, *self._left]) - 1
        # The owner's name stands in the cell while work is left. A successor that finds it knows of a crash.
        owner = self._owner if self._left or self._loaded < self.blocks else ""
        begun = max(counters.begun_blocks, self._loaded)
        counters = counters._replace(owner=owner, finished_blocks=finished, begun_blocks=begun)
        self._put(counters.dump(), changes)
        # Only after the write, so that the local counters are never ahead of the cell.
        self._counters = counters

    def hand_over(self) -> None:
        """Record an orderly hand-over, so that the next owner assumes no crash.

        Raises `StaleToken` or `LeaseLost` if the partition is lost.
        """
        with self._lock:
            if self._opened is not None and self._counters.owner:
                self._opened.put(self._counters._replace(owner="").dump())

    def _put(self, value: bytes, changes: Sequence[Change]) -> None:
        """Write to the cell, and retry until the lease ends if the engine does not answer."""
        assert self._opened is not None
        # Nothing is recorded once the lease is lost, since the item's output may not have been printed.
        while not self.lost:
            try:
                # If only the reply was lost, writing the same outcomes again does no harm. The cell is not opened
                # again: that would hide a write which a restart has lost, and the counters would include its items.
                self._opened.put(value, changes)
                return
            except Unavailable, OutcomeUnknown:
                time.sleep(RESEND_S)
        job = self._records.job
        raise LeaseLost(
            f"the lease on partition {self.partition} of job {job!r} has ended, so this process can no longer "
            "record results for that partition"
        )
