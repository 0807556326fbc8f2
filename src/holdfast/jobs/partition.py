"""One partition of a batch job's items, in the process that currently owns it.

The owner loads the items from the server, hands them to its worker threads, and records on the server which
items succeeded or failed.
"""

from __future__ import annotations

import heapq
import json
import threading
import time
from collections import deque
from collections.abc import Iterator, Sequence
from typing import Any

from ..errors import LeaseLost, OutcomeUnknown, Unavailable
from ..model import NEVER_S, Change
from ..sync import Cell, Lease, OpenCell
from .items import JobItem, grouped, take_batch
from .publishing import read_block
from .records import JobRecords
from .running_command import CommandOutcome
from .state import JobState, PartitionCounters, PublishedInput

RESEND_S = 0.3
"""How long to wait before another request is sent to an engine that does not answer."""

WRITE_ITEMS = 500
"""The most completed job items that are saved to the server in one request."""

WAITING = 1000
"""How many failed items may wait for their next try before no more items are loaded."""


class OwnedPartition:
    """A work queue for one partition of a batch job. A partition is a slice of the job's input lines that
    one process owns at a time.

    Only `load`, `record`, `fail` and `hand_over` are thread-safe. For everything else, hold the mutex of the enclosing
    `OwnedPartitions` collection.
    """

    def __init__(self, records: JobRecords, partition: int, lease: Lease, owner: str) -> None:
        self.partition = partition
        self.lease = lease
        self.active = 0  # the number of threads that are processing work items from this queue
        self.loading = False
        # True once this process is handing the partition to another worker, or its lease on it has ended. No more work
        # items may be started from it then.
        self.closing = False
        # When to fetch more work items from the server, as a monotonic time. Infinity means
        # that nothing is left to fetch.
        self.load_at = 0.0
        # A batch job's input is stored in chunks called blocks. This is how many there were for this slice of
        # the job at the last check.
        self.blocks = 0
        # Whether this process took over this slice of a batch job from a worker that died.
        self.inherited = False
        self._fresh: deque[JobItem] = deque()
        self._retries: list[tuple[float, int, JobItem]] = []  # (time of the retry, tries so far, item)
        self._records = records
        self._owner = owner
        self._lock = threading.Lock()
        self._cell: Cell | None = None
        self._opened: OpenCell | None = None
        self._counters = PartitionCounters()
        # A batch job's input is fetched in numbered chunks. This is the number of the last chunk fetched.
        self._loaded = 0
        # The ids of the input lines that were fetched but are not finished yet, by chunk number.
        self._left: dict[int, set[str]] = {}

    @property
    def lost(self) -> bool:
        """Whether the lease has ended. A normal release also counts as "lost" here."""
        return self.lease.state in ("LOST", "RELEASED")

    @property
    def done(self) -> int:
        """The number of input lines that have been processed successfully in this slice of a batch job. It is 0 until
        the first read from the server.
        """
        return self._counters.done

    @property
    def is_open(self) -> bool:
        """Whether this process is ready to save results for this part of a batch job. It is ready once `load` has
        opened the server's record of results for writing.
        """
        return self._opened is not None

    # The following methods manage the in-memory queue of input lines that a batch job has yet to process.

    @property
    def idle(self) -> bool:
        """Whether this slice of a batch job has no work at the moment: nothing is running,
        queued, or due to be fetched.
        """
        return not (self._fresh or self._retries or self.active) and self.load_at == NEVER_S

    def due_at(self, count: int) -> float:
        """Return when this work queue next needs attention, as a `time.monotonic` time.

        That is when a failed item is due for a retry, or when more items should be fetched. No fetch is needed while at
        least ``count`` items are queued.
        """
        load_at = self.load_at if self.needs_block(count) else NEVER_S
        return min(load_at, self._retries[0][0] if self._retries else NEVER_S)

    def needs_block(self, count: int) -> bool:
        """Return whether this work queue should fetch more work items from the server, because
        it has fewer than ``count``.

        Return False if a fetch is in progress, or if too many failed items are waiting for a retry.
        """
        return not self.loading and len(self._fresh) < count and len(self._retries) < WAITING

    def take(self, count: int, room: int, now: float) -> tuple[list[JobItem], int]:
        """Remove the next batch of items from this work queue. Return (items, number of times they were tried before).

        Items are combined up to a limit of ``count`` items or ``room`` bytes. ``now`` is the current time.
        """
        if self._retries and self._retries[0][0] <= now:
            # A batch of work items succeeds or fails as a whole. So an item that has already failed is retried alone.
            _, tries, item = heapq.heappop(self._retries)
            return [item], tries
        if self.loading and len(self._fresh) < count:
            return [], 0
        return take_batch(self._fresh, count, room), 0

    def add(self, items: Sequence[JobItem]) -> None:
        """Append ``items``, freshly fetched input lines of a batch job, to the queue for the worker threads."""
        self._fresh.extend(items)
        if self._loaded < self.blocks:
            self.load_at = 0.0

    def retry(self, item: JobItem, tries: int, at: float) -> None:
        """Schedule a retry of ``item``, a failed input line of a batch job, at the monotonic time ``at``. ``tries`` is
        the number of attempts so far.
        """
        heapq.heappush(self._retries, (at, tries, item))

    def is_behind(self, published: PublishedInput, state: JobState) -> bool:
        """Return whether this process must reload a batch job's to-do list from the server.

        That is so if ``published`` shows new items, or ``state`` shows that the user has put
        failed items back on the list.
        """
        return self.blocks != published.blocks or self._counters.retrial != state.retrials

    # The following methods send requests to the server.

    def load(self, state: JobState) -> list[JobItem]:
        """Fetch the next chunk of work items for one shard of a batch job, and return those that are not done yet.
        ``state`` is the job's current state.

        The first call also fences off the shard's previous owners, so that they can no longer save results.

        Raises `StaleToken` or `LeaseLost` if this process no longer owns the shard, and `Unavailable` if
        the server cannot be reached.
        """
        with self._lock:
            if self._opened is None:
                if not read_block(self._records, state, self.partition, 0)[0].blocks:
                    return []
                self._cell = self._records.outcome_cell(state, self.partition)
                self._opened = self._cell.open(self.lease)
                self._counters = PartitionCounters.load(self._opened.value)
                self._loaded = self._counters.finished_blocks
                self.inherited = self._counters.owner not in ("", self._owner)
            if self._counters.retrial != state.retrials:
                if self._counters.failed:
                    # The user has asked to retry a batch job's failed input lines. They can be anywhere in the stored
                    # input, so read it again from the beginning.
                    self._loaded = 0
                self._counters = self._counters._replace(failed=0, retrial=state.retrials)
            published, items = read_block(self._records, state, self.partition, self._loaded + 1)
            self.blocks = published.blocks
            if items:
                self._loaded += 1
                if self._loaded <= self._counters.begun_blocks:
                    items = self._without_outcome(items)
                if items:
                    self._left.setdefault(self._loaded, set()).update(one.id for one in items)
            return items

    def _without_outcome(self, items: Sequence[JobItem]) -> list[JobItem]:
        """Filter ``items``, a freshly fetched chunk of a batch job's input lines, and return
        those that need to be queued.

        Drop the lines that have succeeded, have failed permanently, or are already queued or running.
        """
        assert self._opened is not None
        mark = f"#{self._loaded}"
        found = self._opened.entries([mark, *(one.id for one in items)])
        in_memory = self._left.get(self._loaded, ())
        left = [one for one in items if one.id not in found and one.id not in in_memory]
        if mark not in found:
            return left
        failures = self._opened.entries(["!" + one.id for one in left])
        dead = {key[1:] for key, data in failures.items() if json.loads(data)["retrial"] == self._counters.retrial}
        return [one._replace(failed="!" + one.id in failures) for one in left if one.id not in dead]

    def record(self, done: Sequence[JobItem], outcome: CommandOutcome, tries: int) -> Iterator[int]:
        """Save the result of one successful command of a batch job on the server.

        ``done`` are the input lines that the command processed, ``outcome`` has its output, and ``tries`` counts the
        attempts. An existing result is never overwritten.

        This is a generator. After each write, it yields the number of lines saved. Raises `StaleToken` or `LeaseLost`
        if this process has lost its lease on these lines.
        """
        changes: list[Change] = []
        for number, one in enumerate(done):
            record: dict[str, Any] = {"code": 0}
            if outcome.outputs:
                record["out"] = outcome.outputs[number]
            if number in outcome.cut:
                record["cut"] = True
            if outcome.note:
                record["note"] = outcome.note
            record |= {"member": self._owner, "token": self.lease.token, "attempts": tries}
            changes.append(Change(one.id, json.dumps(record).encode(), True))
        for group in grouped(zip(done, changes, strict=True), lambda pair: len(pair[1].value or b""), WRITE_ITEMS):
            old_failures = [Change("!" + one.id, None) for one, _ in group if one.failed]
            with self._lock:
                counters = self._counters._replace(done=self._counters.done + len(group))
                self._settle([one for one, _ in group], counters, [change for _, change in group] + old_failures)
            yield len(group)

    def fail(self, item: JobItem, outcome: CommandOutcome, tries: int) -> None:
        """Record that an item of a batch job has failed permanently, by putting it on the job's dead-letter list.

        Raises `StaleToken` or `LeaseLost` if this process no longer owns the item's partition.
        """
        with self._lock:
            record = {"code": outcome.code, "attempts": tries, "member": self._owner, "retrial": self._counters.retrial}
            if outcome.note:
                record["note"] = outcome.note
            changes = [Change("!" + item.id, json.dumps(record).encode()), Change(f"#{item.block}", b"")]
            self._settle([item], self._counters._replace(failed=self._counters.failed + 1), changes)

    def _settle(self, items: Sequence[JobItem], counters: PartitionCounters, changes: Sequence[Change]) -> None:
        """Mark ``items``, input lines of a batch job, as finished. Write their results, ``changes``, to the server
        atomically with the new progress ``counters``.

        If this raises an error, do not use this object again.
        """
        for one in items:
            left = self._left[one.block]
            left.discard(one.id)
            if not left:
                del self._left[one.block]
        finished = min([self._loaded + 1, *self._left]) - 1
        owner = self._owner if self._left or self._loaded < self.blocks else ""
        begun = max(counters.begun_blocks, self._loaded)
        counters = counters._replace(owner=owner, finished_blocks=finished, begun_blocks=begun)
        self._put(counters.dump(), changes)
        # Update the local copy of the progress only after the write, so that it is never ahead of the server.
        self._counters = counters

    def hand_over(self) -> None:
        """Record on the server that this process gives up its partition of a batch job on purpose. The next owner then
        knows that this process did not crash.

        Raises `StaleToken` or `LeaseLost` if this process no longer owns the partition.
        """
        with self._lock:
            if self._opened is not None and self._counters.owner:
                self._opened.put(self._counters._replace(owner="").dump())

    def _put(self, value: bytes, changes: Sequence[Change]) -> None:
        """Save the progress of this partition of a batch job on the server. ``value`` holds the partition's encoded
        counters, and ``changes`` record the outcomes of individual items.

        If the server does not answer, retry until this process's lease on the partition ends.
        """
        while True:
            assert self._opened is not None, (
                "bug: cannot record the outcomes of a job's items before load() was called for their partition"
            )
            try:
                # Retrying is safe: if an earlier attempt succeeded and only its reply was lost, writing the same
                # outcomes again does no harm.
                self._opened.put(value, changes)
                return
            except (Unavailable, OutcomeUnknown):
                self._reopen()

    def _reopen(self) -> None:
        """Reopen the server's record of a batch job's results, so that a failed write can be retried. Keep trying while
        the server is unreachable.

        Raises `LeaseLost` if this process's lease ends first.
        """
        assert self._cell is not None
        while not self.lost:
            time.sleep(RESEND_S)
            try:
                self._opened = self._cell.open(self.lease)
                return
            except (Unavailable, OutcomeUnknown):
                pass
        job = self._records.job
        raise LeaseLost(
            f"the lease on partition {self.partition} of job {job!r} expired while the server did not answer, "
            "so this process can no longer record results for that partition"
        )
