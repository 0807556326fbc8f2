"""The record that a node keeps for each key, and the rules for accepting a write. No I/O.

The Redis scripts in `node` follow the same rules and read the same bytes.

Every write has a `WriteStamp`, and the highest one wins. Its three numbers are compared in this order:

- The token of the writer's lock. A writer without a lock reuses the highest token that it has seen for the key.
- A counter. It is above that of the record that the writer has read, and at least the nodes' time in microseconds.
- A writer ID, which breaks ties.

A node refuses writes below a record's fence, which `cas` and reads with a token raise. The fence outlasts later writes,
so a refused write is refused again when it is retried. Without the fence, the retry would only find a newer value. The
client would wrongly conclude that its write had succeeded and then been overwritten.
"""

import struct
from collections.abc import Iterable
from typing import NamedTuple, NoReturn

from ...errors import Misuse, other_layout

LAYOUT = 1

_HEAD = struct.Struct(">BB4Q")
_FENCE = struct.Struct(">3Q")
_DELETED = 1
_FENCED = 2
_PLAIN = bytes([LAYOUT, 0])
_EXPIRY = struct.Struct(">26xQ").unpack_from

HEAD_BYTES = _HEAD.size + _FENCE.size
"""Reading this much of a record gives all fields except the value."""

GRACE_MS = 3_600_000
"""How long a key without a value remembers its token. In a cache, it is also how long its tombstone stays."""

FREED_AFTER_MS = 1000
"""How long an expired value stays whole, since the clients' estimates of the nodes' time differ a little."""

SMALL_BYTES = 192
"""The size up to which an expired record stays whole until its node is full. Listing it would cost what it frees."""

MOST = 2**53 - 1
"""The limit for each number of a stamp, since Redis scripts calculate with doubles."""

COPY_WRITERS = 2**16
"""Writer IDs below this mark imported values. The range is small, because a record that the first release has
stored may have such an ID by chance.
"""


class RecordLayout:
    """The bytes of a record, as a table of names for the Lua scripts. Positions count from 1.

    The *fixed* part has a byte for the layout, a byte of flags, the three numbers of the stamp, and the expiry time in
    ms. The fence follows if the record is `FENCED`, and then the value unless it is `DELETED`. Each number has 8 bytes.
    """

    NUMBER = LAYOUT

    # The flags.
    PLAIN = 0
    DELETED = _DELETED
    FENCED = _FENCED

    FLAGS_AT = 2
    STAMP_AT = FLAGS_AT + 1
    STAMP_END = FLAGS_AT + _FENCE.size
    EXPIRY_AT = STAMP_END + 1
    FIXED_END = _HEAD.size
    FENCE_END = HEAD_BYTES
    HEAD_LAST_OFFSET = str(HEAD_BYTES - 1)
    """For GETRANGE, which counts from 0. It is text, because Lua formats numbers slowly."""

    # The formats for Lua's `struct.unpack`.
    FIXED = ">BBI8I8I8I8"
    UP_TO_COUNTER = ">BBI8I8"
    STAMP = ">I8I8I8"
    EXPIRY = ">I8"

    NEVER = 0
    """The expiry time of a value that does not expire."""
    NO_STAMP = bytes(_FENCE.size)
    ABSENT = _HEAD.pack(LAYOUT, DELETED, 0, 0, 0, NEVER)


class WriteStamp(NamedTuple):
    """The place of a write among the writes of its key. Later ones have greater stamps."""

    token: int
    counter: int
    writer: int

    @property
    def version(self) -> tuple[int, int]:
        """The part that tells one write from another. A read with a token raises the token, and keeps this part."""
        return self.counter, self.writer

    @property
    def is_copy(self) -> bool:
        """Whether an import or a restore wrote this, and not an application."""
        return self.writer < COPY_WRITERS


NONE = WriteStamp(0, 0, 0)


def client_writer(random: float) -> int:
    """Return the writer ID of a client, for a ``random`` number from 0 to 1."""
    return COPY_WRITERS + int(random * (MOST - COPY_WRITERS))


def copy_writer(random: float) -> int:
    """Return the writer ID of an import. It is below those of clients, so that a copy loses a tie."""
    return int(random * COPY_WRITERS)


class Record(NamedTuple):
    """What a node keeps for one key."""

    stamp: WriteStamp
    """`NONE` if the key was never written."""
    value: bytes | None
    """None if the key was deleted or never written. It may be truncated if only the header was read."""
    expires_ms: int = 0
    """When the value expires, in Unix time; 0 for never. In a tombstone, this is the time of the deletion."""
    fence: WriteStamp = NONE

    @property
    def highest(self) -> WriteStamp:
        """The stamp that the next write of this key has to exceed."""
        return max(self.stamp, self.fence)

    def value_at(self, now_ms: int) -> bytes | None:
        """Return the value, or None if it was deleted or has expired by ``now_ms``."""
        return None if self.expires_ms and self.expires_ms <= now_ms else self.value

    def without_value(self) -> Record:
        """Return a copy with empty bytes for the value. A tombstone stays one."""
        return self if self.value is None else self._replace(value=b"")

    def cached_until_ms(self, now_ms: int, sent_ms: int) -> int:
        """Return when the node of a cache drops this record by itself (0 for never). It never drops a token."""
        if self.stamp.token or (not self.expires_ms and self.value is not None):
            return 0
        return now_ms + max(FREED_AFTER_MS, self.expires_ms - (sent_ms or now_ms) + GRACE_MS)

    def freed_at_ms(self, now_ms: int, sent_ms: int) -> int:
        """Return when a node whose clock shows ``now_ms`` may replace this expiring value by a tombstone.

        The lifetime is counted from the sender's time or the stamp's, so a node whose clock is ahead frees nothing
        early.
        """
        ahead_ms = now_ms - max(sent_ms, self.stamp.counter // 1000)
        return self.expires_ms + max(0, min(GRACE_MS, ahead_ms)) + FREED_AFTER_MS

    def has_ended(self, by_ms: int) -> bool:
        """Return whether the record is only a fence, or was deleted or has expired by ``by_ms``."""
        return 0 < self.expires_ms <= by_ms or (self.value is None and not self.expires_ms)

    def pack(self) -> bytes:
        flags = (_DELETED if self.value is None else 0) | (_FENCED if self.fence != NONE else 0)
        head = _HEAD.pack(LAYOUT, flags, *self.stamp, self.expires_ms)
        return b"".join((head, _FENCE.pack(*self.fence) if flags & _FENCED else b"", self.value or b""))


class RecordKey(NamedTuple):
    partition: int
    key: bytes


def stored_key(key: RecordKey) -> bytes:
    """Encode a key with its partition in hex, as in ``002a:name``."""
    return b"%04x:%b" % key


def record_key(stored: bytes) -> RecordKey:
    """Decode the result of `stored_key`."""
    if stored[4:5] != b":":
        raise Misuse(
            f"cannot read the key {stored[:40]!r} on a node of the store: another release of holdfast stored "
            "it in a different format"
        )
    return RecordKey(int(stored[:4], 16), stored[5:])


ABSENT = Record(NONE, None)
"""What a node that has no record of a key reports for it."""


def unpack(data: bytes | None) -> Record:
    """Parse a record. Raise `Misuse` if its layout is unknown."""
    if not data:
        return ABSENT
    if data[0] != LAYOUT:
        raise_other_layout(data)
    _, flags, token, counter, writer, expires_ms = _HEAD.unpack_from(data)
    at = _HEAD.size
    fence = NONE
    if flags & _FENCED:
        fence = WriteStamp(*_FENCE.unpack_from(data, at))
        at += _FENCE.size
    return Record(WriteStamp(token, counter, writer), None if flags & _DELETED else data[at:], expires_ms, fence)


def unpack_value(data: bytes | None, now_ms: int) -> bytes | None:
    """Return the value of a packed record, or None if it has none at ``now_ms``."""
    if data and data.startswith(_PLAIN):
        return None if 0 < _EXPIRY(data)[0] <= now_ms else data[34:]
    return unpack(data).value_at(now_ms) if data else None


def raise_other_layout(data: bytes) -> NoReturn:
    raise other_layout("a record", data[0], LAYOUT)


def newest_of(records: Iterable[Record]) -> Record:
    """Return the latest of some records of one key. A copy that still has its value is preferred."""
    newest, *others = records
    for record in others:
        if newest.value is None if record.stamp == newest.stamp else record.stamp > newest.stamp:
            newest = record
    return newest


def highest_stamp(records: Iterable[Record], least: WriteStamp = NONE) -> WriteStamp:
    """Return the stamp that the next write has to exceed, given the key's records on several nodes."""
    return max(least, *[record.highest for record in records])


KEPT = "kept"
"""The outcome of a write that the node has stored, also when it is repeated."""
NEWER = "newer"
"""The outcome of a write that came after a newer one. It counts as stored and then overwritten."""
FENCED = "fenced"
"""The outcome of a write below the fence. Sending it again cannot help."""


def accept(stored: Record, new: Record) -> tuple[str, Record]:
    """Decide on a write. Return `KEPT`, `FENCED` or `NEWER`, and the record that the node must keep."""
    if new.stamp == stored.stamp:
        return KEPT, stored._replace(fence=max(stored.fence, new.fence))
    if new.stamp < stored.fence:
        return FENCED, stored
    if new.stamp < stored.stamp:
        return NEWER, stored
    return KEPT, new._replace(fence=max(stored.fence, new.fence))


def promise(stored: Record, fence: WriteStamp) -> tuple[str, Record]:
    """Decide on raising the fence (Paxos's prepare). Return `KEPT` or `FENCED`, and the record to keep."""
    if fence == stored.fence and NONE < stored.stamp <= fence:
        # The request is a repetition. On a bare fence it is refused, since a purge drops one that it finds unchanged.
        return KEPT, stored
    if fence <= stored.highest:
        return FENCED, stored
    return KEPT, stored._replace(fence=fence)
