"""Publishes a job's items, and reads them back.

Each process adds those of its items that are missing. A partition is stored in numbered blocks, which its owner reads
one at a time.
"""

import time
from collections.abc import Callable, Iterator, Mapping, Sequence

from ..._util.clock import monotonic
from ...errors import AcquireTimeout
from ...model import Change
from ...sync import Lease, OpenCell
from .items import JobItem, blocks, pack, unpack
from .job_input import JobInput
from .records import JobRecords
from .state import JobCounters, JobState, PublishedInput

LOCK_WAIT_S = 1.0


def is_published(records: JobRecords, state: JobState, counters: JobCounters, given: JobInput) -> bool:
    """Return whether every item of ``given`` is published."""
    return not any(
        any(_missing(records, state, partition, counters.published[partition], given))
        for partition in _differing(state, counters.published, given)
    )


def publish(
    records: JobRecords,
    state: JobState,
    given: JobInput,
    may_go_on: Callable[[], bool],
    on_published: Callable[[int], None],
) -> None:
    """Publish the missing items of ``given``, which must be complete, for as long as ``may_go_on()``.

    ``on_published`` is called for each partition that got new items. After `StaleToken`, `LeaseLost`, `Unavailable` or
    `OutcomeUnknown`, call this again to publish the rest.
    """
    lease = _lock(records, may_go_on)
    if lease is not None:
        with lease:
            published = dict(records.published(state))
            for partition in _differing(state, published, given):
                opened = records.input_cell(state, partition).open(lease)
                missing = _missing(records, state, partition, PublishedInput.load(opened.value), given)
                if _add(opened, missing, may_go_on):
                    on_published(partition)


class StreamPublisher:
    """A publisher of input that is still arriving, as from a pipe."""

    def __init__(self, records: JobRecords, given: JobInput) -> None:
        self._records = records
        self._given = given
        # The last block that this process has read or written, by partition.
        self._read: dict[int, int] = {}

    def publish(self, state: JobState, may_go_on: Callable[[], bool], on_published: Callable[[int], None]) -> None:
        """Publish the items that have arrived. Callbacks and errors are as for the function `publish`."""
        partitions = self._given.unpublished(state.partitions)
        lease = _lock(self._records, may_go_on) if partitions else None
        if lease is not None:
            with lease:
                for partition in partitions:
                    opened = self._records.input_cell(state, partition).open(lease)
                    self._find_already_uploaded(state, partition, PublishedInput.load(opened.value).blocks)
                    if _add(opened, self._blocks(state, partition), may_go_on):
                        on_published(partition)

    def _find_already_uploaded(self, state: JobState, partition: int, blocks: int) -> None:
        for number in range(self._read.get(partition, 0) + 1, blocks + 1):
            self._given.mark_published(read_block(self._records, state, partition, number)[1])
            self._read[partition] = number

    def _blocks(self, state: JobState, partition: int) -> Iterator[list[JobItem]]:
        """Yield the unpublished blocks. Asking for the next marks the last as published."""
        for block in blocks(self._given.unpublished_items(partition, state.partitions)):
            yield block
            self._given.mark_published(block)
            self._read[partition] = self._read.get(partition, 0) + 1


def _lock(records: JobRecords, may_go_on: Callable[[], bool]) -> Lease | None:
    """Acquire the lock of the job's input, or return None once ``may_go_on()`` is false."""
    lock = records.lock("in")
    while may_go_on():
        retry_at = monotonic() + LOCK_WAIT_S
        try:
            return lock.acquire(timeout_s=LOCK_WAIT_S)
        except AcquireTimeout:
            time.sleep(max(0.0, retry_at - monotonic()))  # in a recovery delay, ``fail_fast_s`` ends a wait early
    return None


def read_block(
    records: JobRecords, state: JobState, partition: int, number: int
) -> tuple[PublishedInput, list[JobItem]]:
    """Read a partition's totals and the items of block ``number``, from 1. There are none if it does not exist."""
    found = records.input_cell(state, partition).read([str(number)])
    data = found.entries.get(str(number))
    return PublishedInput.load(found.value), [] if data is None else unpack(data, number)


def _add(opened: OpenCell, missing: Iterator[list[JobItem]], may_go_on: Callable[[], bool]) -> bool:
    """Append the ``missing`` blocks while ``may_go_on()``, and return whether any was written."""
    before = published = PublishedInput.load(opened.value)
    for block in missing:
        if not may_go_on():
            break
        fingerprint = published.fingerprint.plus(bytes.fromhex(item.id) for item in block)
        published = PublishedInput(fingerprint, published.blocks + 1)
        opened.put(published.dump(), [Change(str(published.blocks), pack(block), create=True)])
    return published != before


def _differing(
    state: JobState, published: Mapping[int, PublishedInput] | Sequence[PublishedInput], given: JobInput
) -> Iterator[int]:
    """Yield the partitions in which ``given`` has items, and another fingerprint than is published."""
    for partition, fingerprint in enumerate(given.fingerprints(state.partitions)):
        if fingerprint.items and fingerprint != published[partition].fingerprint:
            yield partition


def _missing(
    records: JobRecords, state: JobState, partition: int, published: PublishedInput, given: JobInput
) -> Iterator[list[JobItem]]:
    """Read the published blocks back, and return the other items of ``given`` in blocks."""
    numbers = range(1, published.blocks + 1)
    known = (bytes.fromhex(item.id) for n in numbers for item in read_block(records, state, partition, n)[1])
    return blocks(given.items_except(known, partition, state.partitions))
