"""Turns input lines into items, and packs items into blocks.

An item is a line with its occurrence, so a line that appears twice in one input runs twice. Each process counts
occurrences in its own input only, so two processes with the same input do not double the work.
"""

import math
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from hashlib import blake2b
from typing import Any, NamedTuple

from ...errors import Misuse

LINE_BYTES = 1 << 18
"""The longest line. Every engine can store this much, and it is twice what Linux allows in one argument."""

BLOCK_ITEMS = 1000
BLOCK_BYTES = 1 << 18
"""A block holds at most this many items, and about this many bytes."""

ARGUMENT_BYTES = 9
"""What an argument adds to a command line beside its text: a pointer and a NUL."""

NEWER_BLOCK = b"upgrade-this-holdfast:-the-job-has-names-with-line-ends"
"""Begins a block in which an item contains a newline. Stored jobs have this text, so it must not change."""


class JobItem(NamedTuple):
    """One line of input. ``occurrence`` numbers identical lines from 1, and ``failed`` marks a retried dead letter."""

    id: str
    line: bytes
    occurrence: int
    block: int = 0
    failed: bool = False
    position: float = math.inf
    """Its place in this process's input, if that was looked up."""

    @property
    def text(self) -> str:
        """The line as UTF-8. Invalid bytes become lone surrogates, as in file names."""
        return self.line.decode(errors="surrogateescape")

    def to_dict(self) -> dict[str, Any]:
        return {"item": self.text, "occurrence": self.occurrence}


def identity(line: bytes, occurrence: int) -> bytes:
    """Return the 16-byte id of an item."""
    # A number contains no space, so different items never give the same input to the hash.
    return blake2b(b"%d %s" % (occurrence, line), digest_size=16).digest()


def item(line: bytes, occurrence: int, block: int = 0) -> JobItem:
    return JobItem(identity(line, occurrence).hex(), line, occurrence, block)


def quoted(text: str) -> str:
    """Return an item for a message: whole, unless it is far longer than a usual file name."""
    return repr(text) if len(text) <= 1000 else f"{text[:40]!r}… ({len(text):,} characters)"


def check_line(line: bytes, number: int) -> None:
    """Raise `Misuse` if the line is too long. ``number`` counts from 1."""
    if len(line) > LINE_BYTES:
        raise Misuse(f"line {number} of the input is too long: an item of a job can have {LINE_BYTES:,} bytes at most")


def id_range(partition: int, partitions: int) -> tuple[bytes, bytes]:
    """Return the first and last id of a partition. The partitions are equal ranges of the 128-bit ids."""
    # `-(-a // b)` rounds up.
    first, end = (-(-(number << 128) // partitions) for number in (partition, partition + 1))
    return first.to_bytes(16, "big"), (end - 1).to_bytes(16, "big")


def partition_of(id: str, partitions: int) -> int:
    """Return the partition whose `id_range` has the item ``id``."""
    return int(id, 16) * partitions >> 128


class InputFingerprint(NamedTuple):
    """The number of items in a set, and a digest of their ids. Equal sets have equal fingerprints."""

    items: int = 0
    digest: int = 0

    def plus(self, ids: Iterable[bytes]) -> InputFingerprint:
        items, digest = self
        for id in ids:
            items += 1
            digest ^= int.from_bytes(id, "big")
        return InputFingerprint(items, digest)


def take_batch(waiting: deque[JobItem], count: int, room: int) -> list[JobItem]:
    """Take the items for one command line: at most ``count`` that fit ``room`` bytes, but always the first."""
    items: list[JobItem] = []
    while waiting and len(items) < count:
        room -= len(waiting[0].line) + ARGUMENT_BYTES
        if items and room < 0:
            break
        items.append(waiting.popleft())
    return items


def grouped[T](things: Iterable[T], size: Callable[[T], int], most: int = BLOCK_ITEMS) -> Iterator[list[T]]:
    """Yield ``things`` in order, in lists of at most ``most``, and of `BLOCK_BYTES` unless one alone is larger."""
    group: list[T] = []
    total = 0
    for thing in things:
        if group and (len(group) == most or total + size(thing) > BLOCK_BYTES):
            yield group
            group = []
            total = 0
        group.append(thing)
        total += size(thing)
    if group:
        yield group


def blocks(items: Iterable[JobItem]) -> Iterator[list[JobItem]]:
    return grouped(items, lambda item: len(item.line))


def pack(items: Sequence[JobItem]) -> bytes:
    """Encode a block as "1 a.txt", "2 a.txt" and so on, separated by newlines, or by NUL if an item has a newline."""
    packed = [b"%d %s" % (item.occurrence, item.line) for item in items]
    if any(b"\n" in item.line for item in items):
        return b"\0".join([NEWER_BLOCK, *packed])
    return b"\n".join(packed)


def unpack(data: bytes, block: int) -> list[JobItem]:
    """Decode the block with the number ``block``."""
    found: list[JobItem] = []
    entries = data.split(b"\0")[1:] if data.startswith(NEWER_BLOCK) else data.split(b"\n")
    for packed in entries:
        occurrence, _, line = packed.partition(b" ")
        found.append(item(line, int(occurrence), block))
    return found
