"""Functions that upload a batch job's input items to the server, and read them back.

Each process of the job uploads those of its items that the server does not have yet. The items are
split into partitions, and each partition is stored in numbered blocks. The process that owns a
partition reads it one block at a time.
"""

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
    """Return whether the server already has every line in ``given``, the local input for a batch job.

    ``records`` gives access to the job's data on the server. ``state`` and ``counters`` are parts of that data that
    the caller has already read.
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
    """Upload a batch job's input items to the server, so that all processes of the job can work on them.

    ``records`` gives access to the job's data on the server, and ``state`` is the job's current state. ``given`` is
    this process's input, which must be complete. Items that the server already has are skipped.

    The items are split into numbered partitions. ``on_published(partition)`` is called for each partition that got new
    items. The upload stops early if ``may_go_on()`` returns False.

    If the upload raises `StaleToken`, `LeaseLost`, `Unavailable` or `OutcomeUnknown`, call
    `publish` again to upload the rest.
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
    """An uploader for a batch job whose input lines arrive gradually, as from a pipe. It sends them to the job's shared
    storage without waiting for the last line.
    """

    def __init__(self, records: JobRecords, given: JobInput) -> None:
        self._records = records
        self._given = given
        # A batch job's input is split into partitions, each stored as numbered chunks. This maps a partition to the
        # last chunk that this process has read or written.
        self._read: dict[int, int] = {}

    def publish(self, state: JobState, may_go_on: Callable[[], bool], on_published: Callable[[int], None]) -> None:
        """Upload a batch job's new input lines to the server, where all workers can read them.

        The lines are spread over numbered partitions. ``on_published(partition)`` is called for each one that got new
        lines. The upload stops early if ``may_go_on()`` returns False.

        After a lost lease or a connection error, call this again to upload the rest.
        """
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
        """Find out which input lines the server already has, to avoid uploading them twice.

        The server stores the lines in numbered blocks. ``blocks`` is how many it has for ``partition``.
        """
        for number in range(self._read.get(partition, 0) + 1, blocks + 1):
            self._given.mark_published(read_block(self._records, state, partition, number)[1])
            self._read[partition] = number

    def _blocks(self, state: JobState, partition: int) -> Iterator[list[JobItem]]:
        """Yield the input lines of a batch job's ``partition`` that still need uploading, in blocks.

        Upload each block before asking for the next, because it will not be yielded again.
        """
        while block := self._given.next_block(partition, state.partitions):
            yield block
            self._given.mark_published(block)
            self._read[partition] = self._read.get(partition, 0) + 1


def _lock(records: JobRecords, may_go_on: Callable[[], bool]) -> Lease | None:
    """Acquire the lock that lets only one process at a time upload input to a batch job. Return its lease, or None if
    ``may_go_on()`` returns False first.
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
    """Read one block of a batch job's input items from the server.

    The items of each ``partition`` are stored in blocks, and ``number`` counts these from 1. Return a pair:
    the partition's totals, such as its number of blocks, and the items in the block. The list of items is
    empty if there is no such block.
    """
    found = records.input_cell(state, partition).read([str(number)])
    data = found.entries.get(str(number))
    return PublishedInput.load(found.value), [] if data is None else unpack(data, number)


def _add(opened: OpenCell, missing: Iterator[list[JobItem]], may_go_on: Callable[[], bool]) -> bool:
    """Upload input lines of a batch job that the server does not have yet. Return whether anything was written.

    ``missing`` yields the lines in chunks. Each chunk is appended through ``opened``, a write handle for the job's
    stored input. Stop early if ``may_go_on()`` returns False.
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
    """Compare a batch job's local input, ``given``, with the server's copy, and yield the numbers of
    the partitions that differ.

    Both are split into partitions by hash. ``published`` has the server's checksum for each. Partitions that are
    empty locally are skipped.
    """
    for partition, fingerprint in enumerate(given.fingerprints(state.partitions)):
        if fingerprint.items and fingerprint != published[partition].fingerprint:
            yield partition


def _missing(
    records: JobRecords, state: JobState, partition: int, published: PublishedInput, given: JobInput
) -> Iterator[list[JobItem]]:
    """Yield, in chunks, the input lines that still have to be uploaded for one ``partition`` of a batch job.

    ``given`` holds all lines that the user supplied. ``published`` says how many chunks are on the server already.
    Those are read back through ``records`` and ``state``, and their lines are left out.
    """
    numbers = range(1, published.blocks + 1)
    known = (bytes.fromhex(one.id) for n in numbers for one in read_block(records, state, partition, n)[1])
    return blocks(given.items_except(known, partition, state.partitions))
