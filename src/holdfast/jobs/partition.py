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
    """The state of one partition of a batch job's items, while this process owns that partition.

    The methods `load`, `record`, `fail` and `hand_over` talk to the server, and are thread-safe. For all other
    methods and attributes, the caller must hold a mutex. That mutex belongs to the registry of all this process's
    partitions, `OwnedPartitions`.
    """

    def __init__(self, records: JobRecords, partition: int, lease: Lease, owner: str) -> None:
        self.partition = partition
        self.lease = lease
        self.active = 0  # how many worker threads are busy with this partition
        self.loading = False
        # This is set once this process has lost the partition or is giving it up. No more of its
        # items may be started then.
        self.closing = False
        self.load_at = 0.0  # when to check the server for more items of this partition; infinity if none are left
        # The server stores a partition's items in groups called blocks. This is the number of blocks at the last read.
        self.blocks = 0
        # This is True if the partition's previous owner died before it could hand the partition over.
        self.inherited = False
        self._fresh: deque[JobItem] = deque()
        self._retries: list[tuple[float, int, JobItem]] = []  # (time of the retry, tries so far, item)
        self._records = records
        self._owner = owner
        self._lock = threading.Lock()
        self._cell: Cell | None = None
        self._opened: OpenCell | None = None
        self._counters = PartitionCounters()
        self._loaded = 0  # items are stored in numbered blocks; this is the number of the last block loaded
        self._left: dict[int, set[str]] = {}  # block number -> ids of its loaded items that have no recorded result yet

    @property
    def lost(self) -> bool:
        """Whether this process's lease on the partition has ended, for any reason. A deliberate release counts too."""
        return self.lease.state in ("LOST", "RELEASED")

    @property
    def done(self) -> int:
        """The number of completed items in this partition of the job. It is 0 until `load` has first read the
        partition from the engine.
        """
        return self._counters.done

    @property
    def is_open(self) -> bool:
        """Whether this process is ready to save results for this partition of a batch job.

        To save results, it must first register with the server as their only writer. `load` registers it as soon as
        the partition has any items.
        """
        return self._opened is not None

    # The following methods decide which items of the partition run next.

    @property
    def idle(self) -> bool:
        """Whether this partition of the job has no work at the moment: none of its items is running, and
        none is known to be waiting.
        """
        return not (self._fresh or self._retries or self.active) and self.load_at == NEVER_S

    def due_at(self, count: int) -> float:
        """Return the `time.monotonic` time at which this partition of a batch job next needs a worker thread.

        The thread would either retry a failed item, or fetch more items from the server. Fetching is needed only when
        fewer than ``count`` items are queued in memory.
        """
        load_at = self.load_at if self.needs_block(count) else NEVER_S
        return min(load_at, self._retries[0][0] if self._retries else NEVER_S)

    def needs_block(self, count: int) -> bool:
        """Return whether to fetch another block of this partition's job items from the server.

        The answer is yes if fewer than ``count`` items are queued in memory and no fetch is in progress. It is always
        no while too many failed items await a retry; the constant `WAITING` is the limit.
        """
        return not self.loading and len(self._fresh) < count and len(self._retries) < WAITING

    def take(self, count: int, room: int, now: float) -> tuple[list[JobItem], int]:
        """Take up to ``count`` items for one run of the job's command. Return the items, and how many
        times they were already tried.

        A failed item comes first if its retry is due by the time ``now``. It is returned alone, so that it
        cannot make other items fail.

        Otherwise return new items, with 0 tries. ``room`` limits their total size on the command line, in bytes (see
        `JobCommand.room`). A single item may exceed it.
        """
        if self._retries and self._retries[0][0] <= now:
            _, tries, item = heapq.heappop(self._retries)
            return [item], tries
        if self.loading and len(self._fresh) < count:
            return [], 0
        return take_batch(self._fresh, count, room), 0

    def add(self, items: Sequence[JobItem]) -> None:
        """Queue a batch job's ``items`` for the worker threads, after they have been loaded from the server."""
        self._fresh.extend(items)
        if self._loaded < self.blocks:
            self.load_at = 0.0

    def retry(self, item: JobItem, tries: int, at: float) -> None:
        """Schedule a failed item of the job to be run again at the time ``at``. ``tries`` is the
        number of attempts so far.
        """
        heapq.heappush(self._retries, (at, tries, item))

    def is_behind(self, published: PublishedInput, state: JobState) -> bool:
        """Return whether this process's view of a job's partition is out of date: new items have been added to the
        partition, or a retry of its failed items has been requested.
        """
        return self.blocks != published.blocks or self._counters.retrial != state.retrials

    # The following methods send requests to the engine.

    def load(self, state: JobState) -> list[JobItem]:
        """Fetch more items of a batch job from the server, and return those that still have to be run.

        A job's items are split into partitions, and each partition is stored in blocks. Each call reads the next
        block of this partition. ``state`` is the job's shared state. It says, for example, whether the user has
        asked to retry failed items.

        Before it returns any items, this method fences off the partition's earlier owners: the server refuses
        their results from then on.

        Raises `StaleToken` or `LeaseLost` if this process no longer owns the partition, and `Unavailable` if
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
                    # The user has asked to retry the items that failed permanently. Items are stored in blocks, and any
                    # block may contain failed ones, so start loading from the first block again.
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
        """Return those of ``items`` that still have to be run. ``items`` is the block of the job's
        input that was just loaded.

        An item is left out if it is completed, is on the dead-letter list, or was already loaded earlier.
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
        """Save on the server that some items of a batch job have succeeded. ``done`` lists those items.

        They were all passed to a single run of the job's command. ``outcome`` is the result of that run, and may have
        an output for each item. ``tries`` is the number of attempts, the same for all items. An item that is already
        saved as done keeps its earlier result.

        Saving may take several writes. After each write, yield the number of items in it. Raises `StaleToken` or
        `LeaseLost` if this process no longer owns this part of the job.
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
        """Mark a batch job's ``items`` as finished on the server.

        ``changes`` are the key-value updates that store the items' results. They are written atomically with the new
        progress ``counters``. If this method raises an error, ``self`` must not be used again.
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
        # Update the in-memory counters only after the write, so that they never show more completed items
        # than the engine has stored.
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
        """Open the stored results of this part of a batch job again, so that a write that got no answer can be retried.

        Keep trying until the server answers. Raises `LeaseLost` if this process's lease on the partition expires first.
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
