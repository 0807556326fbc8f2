"""Turns the input lines of a batch job into items, its units of work, and packs the items into blocks for storage.

An item consists of a line and a counter that tells duplicates of that line apart. So a line that appears twice
in one input is run twice.

Each process counts the duplicates in its own input only. Two processes with the same input therefore produce the same
items, and do not double the work.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from hashlib import blake2b
from typing import Any, NamedTuple, TypeVar

from ..errors import Misuse

T = TypeVar("T")

LINE_BYTES = 1 << 18
"""The maximum length of a batch job's input line, in bytes. Every engine can store this much, and it is twice what
Linux allows in one command-line argument.
"""

BLOCK_ITEMS = 1000
BLOCK_BYTES = 1 << 18
"""A batch job's items are uploaded and read in blocks. A block holds at most `BLOCK_ITEMS` items, and at most
about `BLOCK_BYTES` bytes.
"""

ARGUMENT_BYTES = 9
"""The overhead of each command-line argument, in bytes: an 8-byte pointer and a terminating NUL. It counts towards the
system's limit on command-line length.
"""

NEWER_BLOCK = b"upgrade-this-holdfast:-the-job-has-names-with-line-ends"
"""A marker at the start of a stored group of job items, used if any item contains a newline.

Old versions of holdfast cannot read that format. They try to parse the marker as a number, and fail before running any
of these items. Their error message quotes the marker, which tells the user to upgrade.
"""


class JobItem(NamedTuple):
    """One unit of work in a batch job: a line of the job's input.

    ``occurrence`` tells identical lines apart: it is 1 for the first, 2 for the second, and so on. Items are stored in
    numbered blocks, and ``block`` is the one that contains this item. ``failed`` is True if the item is on the
    dead-letter list and is being retried.
    """

    id: str
    line: bytes
    occurrence: int
    block: int = 0
    failed: bool = False

    @property
    def text(self) -> str:
        """This work item's input line, decoded as UTF-8. Invalid bytes become lone surrogates,
        as in Python's file names.
        """
        return self.line.decode(errors="surrogateescape")

    def to_dict(self) -> dict[str, Any]:
        """Return this job item as a dict for JSON output. It contains the item's input line, and an ``occurrence``
        number that tells identical lines apart.
        """
        return {"item": self.text, "occurrence": self.occurrence}


def identity(line: bytes, occurrence: int) -> bytes:
    """Return the 16-byte id of a job's item: a hash of its input line and of ``occurrence``, which
    numbers duplicates of that line.
    """
    # `occurrence` contains no space, so different (occurrence, line) pairs never give the same input to the hash.
    return blake2b(b"%d %s" % (occurrence, line), digest_size=16).digest()


def item(line: bytes, occurrence: int, block: int = 0) -> JobItem:
    """Create the work item for one input ``line`` of a batch job.

    ``occurrence`` is 1 for the first copy of that line, 2 for the second, and so on. ``block`` is the number of the
    chunk in which the server stores the item.
    """
    return JobItem(identity(line, occurrence).hex(), line, occurrence, block)


def check_line(line: bytes, number: int) -> None:
    """Raise `Misuse` if an input line is too long to be an item of a batch job. ``number`` is its line number, starting
    at 1, for the error message.
    """
    if len(line) > LINE_BYTES:
        raise Misuse(
            f"line {number} of the input is too long: it has {len(line):,} bytes, but an item of a job can have "
            f"{LINE_BYTES:,} at most"
        )


def id_range(partition: int, partitions: int) -> tuple[bytes, bytes]:
    """Split the space of 128-bit ids into ``partitions`` equal ranges, and return the first and last id of
    range number ``partition``.
    """
    first, end = (-(-(number << 128) // partitions) for number in (partition, partition + 1))
    return first.to_bytes(16, "big"), (end - 1).to_bytes(16, "big")


class InputFingerprint(NamedTuple):
    """The number of items in a set, and a digest of their ids. Equal sets have equal fingerprints."""

    items: int = 0
    digest: int = 0

    def plus(self, ids: Iterable[bytes]) -> InputFingerprint:
        """Return a copy of this fingerprint with ``ids`` added. A fingerprint is a count and a checksum, used to
        compare sets of ids cheaply.
        """
        items, digest = self
        for id in ids:
            items += 1
            digest ^= int.from_bytes(id, "big")
        return InputFingerprint(items, digest)


def take_batch(waiting: deque[JobItem], count: int, room: int) -> list[JobItem]:
    """Remove and return the items for one command line from the front of ``waiting``: at most ``count`` items that fit
    into ``room`` bytes. The first item is taken even if it does not fit.
    """
    items: list[JobItem] = []
    while waiting and len(items) < count:
        room -= len(waiting[0].line) + ARGUMENT_BYTES
        if items and room < 0:
            break
        items.append(waiting.popleft())
    return items


# A batch job's input lines are stored on the server in chunks called blocks. The following functions
# build, encode and decode them.


def grouped(things: Iterable[T], size: Callable[[T], int], most: int = BLOCK_ITEMS) -> Iterator[list[T]]:
    """Split ``things`` into batches, keeping their order, and yield each batch as a list.

    A batch has at most ``most`` elements, and at most `BLOCK_BYTES` bytes unless a single element is larger. ``size``
    returns the size of an element in bytes.
    """
    group: list[T] = []
    total = 0
    for one in things:
        if group and (len(group) == most or total + size(one) > BLOCK_BYTES):
            yield group
            group, total = [], 0
        group.append(one)
        total += size(one)
    if group:
        yield group


def blocks(items: Iterable[JobItem]) -> Iterator[list[JobItem]]:
    """Split a batch job's input lines into lists that are each small enough to upload in one request."""
    return grouped(items, lambda one: len(one.line))


def pack(items: Sequence[JobItem]) -> bytes:
    """Encode the input lines of a batch job as bytes, for storage on the server.

    Each line gets a number that tells duplicates apart: "a.txt" twice becomes "1 a.txt" and "2 a.txt". The separator is
    a newline, or NUL if any item contains a newline.
    """
    packed = [b"%d %s" % (one.occurrence, one.line) for one in items]
    if any(b"\n" in one.line for one in items):
        return b"\0".join([NEWER_BLOCK, *packed])
    return b"\n".join(packed)


def unpack(data: bytes, block: int) -> list[JobItem]:
    """Decode a stored chunk of a batch job's input lines. This is the reverse of `pack`.

    ``block`` is the chunk's number, which is copied into each returned item.
    """
    found: list[JobItem] = []
    for packed in data.split(b"\0")[1:] if data.startswith(NEWER_BLOCK) else data.split(b"\n"):
        occurrence, _, line = packed.partition(b" ")
        found.append(item(line, int(occurrence), block))
    return found
