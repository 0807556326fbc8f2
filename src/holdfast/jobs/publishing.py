"""Publishing the items of a job: members add what is missing, and the owners of partitions read it in blocks."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence

from ..errors import AcquireTimeout
from ..model import Change
from ..sync import Lease, OpenCell
from .items import JobItem, blocks, pack, unpack
from .job_input import JobInput
from .records import JobRecords
from .state import JobCounters, JobState, PublishedInput


def is_published(records: JobRecords, state: JobState, counters: JobCounters, given: JobInput) -> bool:
    """Return whether all items of this process's input (``given``) are already stored on the
    engine as part of the job.
    """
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
    """Store the items of this process's input (``given``) on the engine, so that every process of the job can run them.

    The input must have been read completely. Items that are already stored are skipped. ``on_published(partition)`` is
    called after items were added to a partition. The function returns early when ``may_go_on()`` returns False. If it
    raises `StaleToken`, `LeaseLost`, `Unavailable` or `OutcomeUnknown`, call it again to store the rest.
    """
    lease = _lock(records, may_go_on)
    if lease is not None:
        with lease:
            published = dict(records.published(state))
            for partition in _differing(state, published, given):
                opened = records.input_cell(state, partition).open(lease)
                if _add(
                    opened, _missing(records, state, partition, PublishedInput.load(opened.value), given), may_go_on
                ):
                    on_published(partition)


class StreamPublisher:
    """A publisher that stores a job's items on the engine in increments, while the input is still being read."""

    def __init__(self, records: JobRecords, given: JobInput) -> None:
        self._records = records
        self._given = given
        # A partition's items are stored in numbered blocks. This maps each partition to the last block whose items have
        # been marked as stored in `given`, this process's input.
        self._read: dict[int, int] = {}

    def publish(self, state: JobState, may_go_on: Callable[[], bool], on_published: Callable[[int], None]) -> None:
        """Upload to the engine the input items that were read since the last call, so that all
        processes of the job can run them.

        ``may_go_on``, ``on_published`` and the exceptions are the same as for the module-level function `publish`.
        """
        partitions = self._given.unpublished(state.partitions)
        lease = _lock(self._records, may_go_on) if partitions else None
        if lease is not None:
            with lease:
                for partition in partitions:
                    opened = self._records.input_cell(state, partition).open(lease)
                    self._learn(state, partition, PublishedInput.load(opened.value).blocks)
                    if _add(opened, self._blocks(state, partition), may_go_on):
                        on_published(partition)

    def _learn(self, state: JobState, partition: int, blocks: int) -> None:
        """Read the blocks of items that other processes have stored for a partition meanwhile, up to the number
        ``blocks``. Mark these items as published, so that this process does not store them again.
        """
        for number in range(self._read.get(partition, 0) + 1, blocks + 1):
            self._given.mark_published(read_block(self._records, state, partition, number)[1])
            self._read[partition] = number

    def _blocks(self, state: JobState, partition: int) -> Iterator[list[JobItem]]:
        """Yield the blocks of input items that still have to be stored on the engine for one partition of the job.

        Each block is marked as stored when the caller asks for the next one.
        """
        while block := self._given.next_block(partition, state.partitions):
            yield block
            self._given.mark_published(block)
            self._read[partition] = self._read.get(partition, 0) + 1


def _lock(records: JobRecords, may_go_on: Callable[[], bool]) -> Lease | None:
    """Acquire the lock that lets one process at a time add items to a job, and return its lease.

    Return None if ``may_go_on()`` returns False before the lock is acquired.
    """
    lock = records.lock("in")
    while may_go_on():
        try:
            return lock.acquire(timeout_s=1.0)
        except AcquireTimeout:
            continue
    return None


def read_block(
    records: JobRecords, state: JobState, partition: int, number: int
) -> tuple[PublishedInput, list[JobItem]]:
    """Read one block of the items that are stored for a partition of a batch job. Return a summary of all the
    partition's stored items, and the items of block ``number``.

    Blocks are numbered from 1. If there is no such block, the list of items is empty.
    """
    found = records.input_cell(state, partition).read([str(number)])
    data = found.entries.get(str(number))
    return PublishedInput.load(found.value), [] if data is None else unpack(data, number)


def _add(opened: OpenCell, missing: Iterator[list[JobItem]], may_go_on: Callable[[], bool]) -> bool:
    """Upload the ``missing`` blocks of a batch job's input items, by appending them to ``opened``, the stored input of
    one partition. Return whether any block was stored.

    Stop early if ``may_go_on()`` returns False.
    """
    before = published = PublishedInput.load(opened.value)
    for block in missing:
        if not may_go_on():
            break
        fingerprint = published.fingerprint.plus(bytes.fromhex(one.id) for one in block)
        published = PublishedInput(fingerprint, published.blocks + 1)
        opened.put(published.dump(), [Change(str(published.blocks), pack(block), True)])
    return published != before


def _differing(
    state: JobState, published: Mapping[int, PublishedInput] | Sequence[PublishedInput], given: JobInput
) -> Iterator[int]:
    """Yield the numbers of the job's partitions in which this process's input (``given``) differs from the items
    already stored on the engine (``published``). Partitions for which it has no items are skipped.
    """
    for partition, fingerprint in enumerate(given.fingerprints(state.partitions)):
        if fingerprint.items and fingerprint != published[partition].fingerprint:
            yield partition


def _missing(
    records: JobRecords, state: JobState, partition: int, published: PublishedInput, given: JobInput
) -> Iterator[list[JobItem]]:
    """Yield, in blocks, the items of this process's input (``given``) that belong to ``partition`` and are
    not yet stored in the engine.
    """
    numbers = range(1, published.blocks + 1)
    known = (bytes.fromhex(one.id) for n in numbers for one in read_block(records, state, partition, n)[1])
    return blocks(given.items_except(known, partition, state.partitions))
