"""The values in a job's cells: its state, and the counters of each partition."""

import json
from dataclasses import asdict, dataclass
from typing import NamedTuple

from .items import InputFingerprint


@dataclass(frozen=True)
class JobState:
    """The state that all members of a job share."""

    partitions: int
    generation: int = 1
    """Rises with each rerun from scratch. Each generation has its own cells."""
    session: int = 0
    """The number of the run, which rises when a process joins a job that is stopped or has no members.

    It keeps a late request to stop an old run from stopping the new one.
    """
    stop: str = ""
    """The reason why the job was stopped; empty if it was not."""
    inputs: int = 0
    """How many processes have brought input items of their own when they joined the job."""
    retrials: int = 0
    """How many times the user has asked to retry the job's permanently failed items."""
    old: tuple[int, int] | None = None
    """The generation and number of partitions of an earlier run whose cells still have to be deleted."""

    @staticmethod
    def load(data: bytes) -> JobState:
        fields = json.loads(data)
        old = fields.pop("old")
        return JobState(**fields, old=None if old is None else (old[0], old[1]))

    def dump(self) -> bytes:
        return json.dumps(asdict(self)).encode()


class PartitionCounters(NamedTuple):
    """The progress of one partition."""

    done: int = 0
    failed: int = 0
    """How many items are dead letters: they have failed for good."""
    retrial: int = 0
    """`JobState.retrials` when ``failed`` was last updated. If that has risen since, ``failed`` is outdated."""
    owner: str = ""
    """The id of the process that works on the partition. It is empty after an orderly release."""
    finished_blocks: int = 0
    """Up to this block, all items have succeeded or failed."""
    begun_blocks: int = 0
    """The highest block on which work has begun. No item in a later one has an outcome."""

    @staticmethod
    def load(data: bytes | None) -> PartitionCounters:
        return PartitionCounters(*json.loads(data)) if data else PartitionCounters()

    def dump(self) -> bytes:
        return json.dumps(self).encode()

    def dead(self, retrials: int) -> int:
        """Return how many items have failed for good: none, if a retry was asked for since they were counted."""
        return self.failed if self.retrial == retrials else 0


class PublishedInput(NamedTuple):
    """The fingerprint of a partition's published items, and the number of their blocks."""

    fingerprint: InputFingerprint = InputFingerprint()
    blocks: int = 0

    @staticmethod
    def load(data: bytes | None) -> PublishedInput:
        if not data:
            return PublishedInput()
        fingerprint, blocks = json.loads(data)
        return PublishedInput(InputFingerprint(*fingerprint), blocks)

    def dump(self) -> bytes:
        return json.dumps(self).encode()


@dataclass(frozen=True)
class JobCounters:
    """The progress of a job, by partition."""

    published: tuple[PublishedInput, ...]
    counters: tuple[PartitionCounters, ...]
    retrials: int

    @property
    def items(self) -> int:
        return sum(partition.fingerprint.items for partition in self.published)

    @property
    def fingerprint(self) -> InputFingerprint:
        """The fingerprint of all published items."""
        digest = 0
        for partition in self.published:
            digest ^= partition.fingerprint.digest
        return InputFingerprint(self.items, digest)

    @property
    def done(self) -> int:
        return sum(partition.done for partition in self.counters)

    @property
    def failed(self) -> int:
        """The number of dead letters."""
        return sum(partition.dead(self.retrials) for partition in self.counters)

    @property
    def unfinished(self) -> list[int]:
        return [partition for partition in range(len(self.counters)) if self.pending(partition)]

    def pending(self, partition: int) -> int:
        """Return how many of the partition's items have neither succeeded nor failed for good."""
        return max(0, self.incomplete(partition) - self.counters[partition].dead(self.retrials))

    def incomplete(self, partition: int) -> int:
        """Return how many of the partition's items are pending or have failed."""
        return self.published[partition].fingerprint.items - self.counters[partition].done
