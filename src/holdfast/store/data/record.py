"""Records: a key's value with the stamps that decide which write wins, and the rules by which a node accepts writes.

No I/O. The Redis scripts in `node.scripts` follow the same rules and read the same bytes.

A `WriteStamp` orders the writes of one key: first by the fencing token of the lease under which the value was written
(a write without a lease repeats the highest token seen), then by a counter, then by the writer. A *fence* is a stamp:
the node refuses writes below it. Reads under a token and compare-and-set raise the fence before they go on, so that no
other write can get between what they read and what they write. The fence stays afterwards: otherwise a write that was
refused could look like one that was accepted and then overwritten.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from typing import NamedTuple, NoReturn

from ...errors import Misuse, other_layout

LAYOUT = 1

# A stored record begins with its format version, its flags, the write's version (token, counter, writer)
# and its expiry time in ms.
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
        """Whether this version belongs to a value that was imported into the store, rather than
        stored by an ordinary write.
        """
        return self.writer < COPY_WRITERS


NONE = WriteStamp(0, 0, 0)


def client_writer(random: float) -> int:
    """Return a writer ID for the version stamp of a value that a client writes. ``random``, from 0 to 1, selects it
    from the IDs that are not reserved for imported values.
    """
    return COPY_WRITERS + int(random * (MOST - COPY_WRITERS))


def copy_writer(random: float) -> int:
    """Return a writer ID for the version stamp of an imported value. ``random``, from 0 to 1, selects it from the range
    of IDs that marks values as imported.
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
        """The higher of this record's two version stamps: the version of its value, and its ``fence``, which is the
        lowest version that the server still accepts for a write.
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
        # `now_ms` is the server's current time. The grace period never starts before it, because the client that set
        # `expires_ms` may have had a wrong clock.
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
    """Return the highest version stamp in ``records``, the replicas' copies of one key, or ``least`` if that is higher.

    Each record has two stamps, and both count: that of its value, and the one below which its server has
    promised to refuse writes.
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
    # The result is the outcome, and the record that the server has afterwards. The outcome is `KEPT` if the server now
    # has this write, or had it already. It is `NEWER` if the server already has a later write. It is `FENCED` if the
    # write is refused because its version is below `stored.fence`, the minimum that the server accepts for this key.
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
    # `stored` is the server's current record of the key. The result is an outcome and the updated record. The outcome
    # is `KEPT` if the server makes the promise or has already made it. It is `FENCED` if the server already has a later
    # write, or has promised a higher version stamp.
    if fence == stored.fence and stored.stamp <= fence:
        return KEPT, stored
    if fence <= stored.highest:
        return FENCED, stored
    return KEPT, stored._replace(fence=fence)
