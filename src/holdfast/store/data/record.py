"""The record that a server of the replicated store keeps for each key, and the rules for accepting a write. No I/O.

The Redis scripts in `node.scripts` follow the same rules and read the same bytes.

Every write has a version, a `WriteStamp`, and the highest version wins. A version is three
numbers, compared in this order:

- The fencing token of the lock that the writing client holds. A client without a lock repeats the highest token seen.
- A counter.
- A writer ID, which breaks ties.

A record may also have a *fence*: a minimum version, below which the server refuses writes to the key. A
compare-and-set raises the fence first, and so does a read with a fencing token. No other write can then get between
their read and their write.

The fence stays in place afterwards. Without it, a refused write could later look as if it had been
accepted and then overwritten.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from typing import NamedTuple, NoReturn

from ...errors import Misuse, other_layout

LAYOUT = 1

# The header of a stored record. It has a byte for the storage format, a byte of flags, the three numbers of the value's
# `WriteStamp`, and the expiry time in ms.
_HEAD = struct.Struct(">BB4Q")
_FENCE = struct.Struct(">3Q")
_DELETED, _FENCED = 1, 2
_PLAIN = bytes([LAYOUT, 0])

HEAD_BYTES = _HEAD.size + _FENCE.size
"""How many bytes to read of a packed record to get its head: all except the value."""

GRACE_MS = 3_600_000
"""How long nodes keep tombstones and expired records. By then all replicas know, and no old copy can come back."""

MOST = 2**53 - 1
"""The highest number in a stamp: Redis scripts calculate with doubles."""

COPY_WRITERS = 2**16
"""In a stamp, a writer below this number marks a value that was imported, and not written by a client.

The range is small because clients of the first release draw their writers from all numbers up to `MOST`.
"""


class WriteStamp(NamedTuple):
    """A version number of a value in the store. Later writes to the same key have greater ones."""

    token: int
    counter: int
    writer: int

    @property
    def is_copy(self) -> bool:
        """Whether the value with this version number was imported into the store, rather than written by a client."""
        return self.writer < COPY_WRITERS


NONE = WriteStamp(0, 0, 0)


def client_writer(random: float) -> int:
    """Return a random writer ID for an ordinary write by a client. ``random`` is a random number from 0 to 1.

    The writer ID is the last part of a value's version number, and breaks ties between concurrent writes. The result is
    at least `COPY_WRITERS`, because lower IDs have a special meaning.
    """
    return COPY_WRITERS + int(random * (MOST - COPY_WRITERS))


def copy_writer(random: float) -> int:
    """Return a random writer ID for a value that is copied into the store from outside, such as from an export file.
    ``random`` is a random number from 0 to 1.

    The writer ID is the last part of a value's version number. The result is below `COPY_WRITERS`, which
    marks the value as a copy.
    """
    return int(random * COPY_WRITERS)


class Record(NamedTuple):
    """What a server of the key-value store keeps for one key: the value, its version stamp, its expiry, and a fence.

    The fence is the lowest version stamp that the server still accepts for a write of the key.
    """

    stamp: WriteStamp
    """`NONE` if the key was never written."""
    value: bytes | None
    """None if the key was deleted or never written. Incomplete if only the head of the record was read."""
    expires_ms: int = 0
    """When the value expires, in milliseconds since 1970; 0 for never.

    For a deleted key, when it was deleted, so that all nodes purge the record at the same time.
    """
    fence: WriteStamp = NONE

    @property
    def highest(self) -> WriteStamp:
        """The version of this record's value, or the record's ``fence`` if that is higher.

        The fence is a minimum version: the server refuses writes below it.
        """
        return max(self.stamp, self.fence)

    def value_at(self, now_ms: int) -> bytes | None:
        """Return this record's value as of the time ``now_ms``, or None if the value was
        deleted or has expired by then.
        """
        return None if self.expires_ms and self.expires_ms <= now_ms else self.value

    def without_value(self) -> Record:
        """Return a copy of this record of a key, with its value replaced by empty bytes."""
        # A tombstone (the record of a deleted key) is returned unchanged.
        return self if self.value is None else self._replace(value=b"")

    def kept_until_ms(self, now_ms: int) -> int:
        """Return when a server may delete this record, in milliseconds since 1970 (0 for never)."""
        # The record is kept for another `GRACE_MS` after it expires. The client that set `expires_ms` may have had a
        # wrong clock, so never count from earlier than the server's own time, `now_ms`.
        if not self.expires_ms and self.value is not None:
            return 0
        return max(self.expires_ms, now_ms) + GRACE_MS

    def is_overdue(self, now_ms: int) -> bool:
        """Return whether this record expired at least `GRACE_MS` before ``now_ms``, so that
        the servers may delete it.
        """
        return 0 < self.expires_ms <= now_ms - GRACE_MS

    def pack(self) -> bytes:
        """Serialize this record (a key's value, version stamp and expiry time) to the bytes that a server stores."""
        flags = (_DELETED if self.value is None else 0) | (_FENCED if self.fence != NONE else 0)
        head = _HEAD.pack(LAYOUT, flags, *self.stamp, self.expires_ms)
        return b"".join((head, _FENCE.pack(*self.fence) if flags & _FENCED else b"", self.value or b""))


class RecordKey(NamedTuple):
    """A key of the key-value store, together with the number of the partition that it hashes to."""

    partition: int
    key: bytes


def stored_key(key: RecordKey) -> bytes:
    """Return the form of ``key`` that is used on a server: its partition number in hex, a colon, and the key itself."""
    return b"%04x:%b" % key


def record_key(stored: bytes) -> RecordKey:
    """Parse the key under which a server stores a record into the record's partition number and the user's key."""
    if stored[4:5] != b":":
        raise Misuse(
            "a node of the store has a key that another release of holdfast stored, in a format that this "
            f"release cannot read: {stored[:40]!r}"
        )
    return RecordKey(int(stored[:4], 16), stored[5:])


ABSENT = Record(NONE, None)
"""What a node that has no record of a key reports for it."""


def unpack(data: bytes | None) -> Record:
    """Parse the stored record of a key. Raise `Misuse` if the format is unknown."""
    if not data:
        return ABSENT
    if data[0] != LAYOUT:
        raise_other_layout(data)
    _, flags, token, counter, writer, expires_ms = _HEAD.unpack_from(data)
    at, fence = _HEAD.size, NONE
    if flags & _FENCED:
        fence = WriteStamp(*_FENCE.unpack_from(data, at))
        at += _FENCE.size
    return Record(WriteStamp(token, counter, writer), None if flags & _DELETED else data[at:], expires_ms, fence)


_NEVER = bytes(8)


def unpack_value(data: bytes | None, now_ms: int) -> bytes | None:
    """Extract the value from ``data``, a serialized record of the key-value store. Return None if there is no value, or
    if it has expired by the time ``now_ms``.
    """
    if not data:
        return None
    if data.startswith(_PLAIN) and data.startswith(_NEVER, 26):
        return data[34:]
    return unpack(data).value_at(now_ms)


def raise_other_layout(data: bytes) -> NoReturn:
    """Raise `Misuse` to report that the stored record ``data`` is in the incompatible format of
    another release of holdfast.
    """
    raise other_layout("a record", data[0], LAYOUT)


def highest_stamp(records: Iterable[Record], least: WriteStamp = NONE) -> WriteStamp:
    """Return the highest version in ``records``, which are the replicas' copies of one key. The
    result is at least ``least``.

    A record's fence counts as a version too. The fence is the minimum version that the server accepts for a write.
    """
    return max(least, *[record.highest for record in records])


# The following constants and functions define when a node of the store accepts a write.

KEPT = "kept"
"""The node has the write now, or had it already because the request was repeated."""
NEWER = "newer"
"""The node has a later write, and would have accepted this one before. So this one counts as written and then
replaced."""
FENCED = "fenced"
"""The node refuses the write, since it has promised to refuse such old stamps. If it has not accepted the write before,
it never will."""


def accept(stored: Record, new: Record) -> tuple[str, Record]:
    """Decide whether a server of the key-value store accepts the write ``new``. ``stored`` is the record that the
    server currently has for the same key.
    """
    # Return an outcome, and the record that the server must store. `KEPT` means that the server has this write, now or
    # from before. `FENCED` means that the write's version (`stamp`) is below the minimum that the server accepts
    # (`fence`). `NEWER` means that the server already has a later write.
    if new.stamp == stored.stamp:
        return KEPT, stored._replace(fence=max(stored.fence, new.fence))
    if new.stamp < stored.fence:
        return FENCED, stored
    if new.stamp < stored.stamp:
        return NEWER, stored
    return KEPT, new._replace(fence=max(stored.fence, new.fence))


def promise(stored: Record, fence: WriteStamp) -> tuple[str, Record]:
    """Handle the prepare phase of Paxos for one key on one server: decide whether the server can promise to reject all
    future writes with a version lower than ``fence``.
    """
    # Return an outcome, and the record that replaces `stored` on the server. The outcome `KEPT` means yes: the server
    # promises, or has already done so. `FENCED` means no: it has already stored or promised a version at least as high.
    if fence == stored.fence and stored.stamp <= fence:
        return KEPT, stored
    if fence <= stored.highest:
        return FENCED, stored
    return KEPT, stored._replace(fence=fence)
