"""Data classes for what the server stores about a batch job: its overall state, and counts of its total,
completed and failed items.

The items are split into groups called partitions, and each partition is counted separately.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from typing import NamedTuple

from .items import InputFingerprint


@dataclass(frozen=True)
class JobState:
    """The stored state of a batch job, shared by all processes that work on the job."""

    partitions: int
    generation: int = 1
    """A counter that rises each time the finished job is rerun from scratch. Each rerun stores its items and
    results under its own number.
    """
    session: int = 0
    """The number of the job's current run. A new run begins when a process joins a job that is stopped or has no
    workers. The number keeps a late request to stop an old run from stopping the new one.
    """
    stop: str = ""
    """The reason why the job was stopped; empty if it was not."""
    inputs: int = 0
    """How many processes have brought input items of their own when they joined the job."""
    retrials: int = 0
    """How many times the user has asked to retry the job's permanently failed items."""
    old: tuple[int, int] | None = None
    """Says which old data still has to be deleted after the job was rerun from scratch, or None.

    The data of each rerun is stored under its own number. The pair has the old data's number, and how many
    partitions it was split into.
    """

    @staticmethod
    def load(data: bytes) -> JobState:
        """Create a `JobState` from the JSON bytes that `dump` produced."""
        fields = json.loads(data)
        old = fields.pop("old")
        return JobState(**fields, old=None if old is None else (old[0], old[1]))

    def dump(self) -> bytes:
        """Serialize this job state to JSON bytes, for storing on the server."""
        return json.dumps(asdict(self)).encode()


class PartitionCounters(NamedTuple):
    """The progress of one partition of a batch job's items, such as how many are done and how many have failed."""

    done: int = 0
    """How many items are completed."""
    failed: int = 0
    """How many items are dead letters: they have failed for good."""
    retrial: int = 0
    """How many times the user had asked to retry failed items when the counter ``failed`` was last updated. If the user
    has asked again since, that counter is out of date.
    """
    owner: str = ""
    """The id of the process that works on the partition. It is empty after an orderly release."""
    finished_blocks: int = 0
    """How many blocks of items are finished, counting from the first block without gaps. A block is finished when all
    its items have succeeded or failed.
    """
    begun_blocks: int = 0
    """How far work has got. Items are stored in blocks 1, 2, 3 and so on. This is the highest block on which work has
    begun, so no item in a later block has a result yet.
    """

    @staticmethod
    def load(data: bytes | None) -> PartitionCounters:
        """Decode a batch job's progress counters for one partition from JSON. If ``data`` is None or
        empty, all counters are zero.
        """
        return PartitionCounters(*json.loads(data)) if data else PartitionCounters()

    def dump(self) -> bytes:
        """Encode a batch job's progress counters for one partition as JSON."""
        return json.dumps(self).encode()

    def dead(self, retrials: int) -> int:
        """Return how many items have failed and will not run again.

        ``retrials`` is how often the user has asked to retry all failed items. ``self.retrial`` is how many of those
        requests were handled. If the two differ, every failed item will run again, so the result is 0.
        """
        return self.failed if self.retrial == retrials else 0


class PublishedInput(NamedTuple):
    """The count and hash of the input items that have been uploaded to one partition of a batch job."""

    fingerprint: InputFingerprint = InputFingerprint()
    # The server stores a batch job's input items in blocks. This is how many blocks this partition has.
    blocks: int = 0

    @staticmethod
    def load(data: bytes | None) -> PublishedInput:
        """Deserialize an instance from the JSON ``data``. Return an empty instance if ``data`` is None or empty."""
        if not data:
            return PublishedInput()
        fingerprint, blocks = json.loads(data)
        return PublishedInput(InputFingerprint(*fingerprint), blocks)

    def dump(self) -> bytes:
        """Encode this summary of a batch job's input, such as its item count and hash, as JSON."""
        return json.dumps(self).encode()


@dataclass(frozen=True)
class JobCounters:
    """The progress of a batch job, whose items are split into partitions. It counts the uploaded, completed and
    failed items of each partition.
    """

    published: tuple[PublishedInput, ...]
    counters: tuple[PartitionCounters, ...]
    retrials: int

    @property
    def items(self) -> int:
        """The total number of input items that have been uploaded for the batch job so far."""
        return sum(one.fingerprint.items for one in self.published)

    @property
    def done(self) -> int:
        """The number of completed items in the batch job, summed over all its partitions."""
        return sum(one.done for one in self.counters)

    @property
    def failed(self) -> int:
        """The number of the job's items that have failed and are on its dead-letter list."""
        return sum(one.dead(self.retrials) for one in self.counters)

    @property
    def unfinished(self) -> list[int]:
        """The indexes of this batch job's partitions that still have items to process."""
        return [partition for partition in range(len(self.counters)) if self.is_unfinished(partition)]

    def is_unfinished(self, partition: int) -> bool:
        """Return whether one ``partition`` of a batch job's input has items that have neither
        succeeded nor failed permanently.
        """
        return self.incomplete(partition) > self.counters[partition].dead(self.retrials)

    def incomplete(self, partition: int) -> int:
        """Return how many items in one ``partition`` of a batch job's input are still pending or have failed."""
        return self.published[partition].fingerprint.items - self.counters[partition].done
