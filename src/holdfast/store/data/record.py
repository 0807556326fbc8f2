"""The record that a server of the replicated store keeps for each key, and the rules for accepting a write. No I/O.

The Redis scripts in `node` follow the same rules and read the same bytes.

Every write has a version, a `WriteStamp`, and the highest version wins. A version is three
numbers, compared in this order:

- The fencing token of the writer's lock. A writer without a lock reuses the highest token that it has seen for the key.
- A counter. It is at least the nodes' time in microseconds, so it also rises after the key's record was purged.
- A writer ID, which breaks ties.

There is one exception, `outlives`, since a writer cannot know the token of a record that its nodes have purged.

A record may also have a minimum version, called its *fence*. The server refuses writes below it. For example, a
compare-and-set raises the fence when it reads the key. Older writes then cannot slip in before it writes the new value.
A read with a fencing token also raises the fence.

The fence is never removed, so a refused write is refused again when it is retried. Without the fence, the retry would
only find a newer value. The client would wrongly conclude that its write had succeeded and then been overwritten.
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
"""The maximum size in bytes of a stored record's header. Reading this much gives all fields except the value."""

GRACE_MS = 3_600_000
"""How long servers keep tombstones and expired records, in milliseconds. This gives every replica time to learn of a
deletion, so that an old copy cannot bring the key back.
"""

HELD_MS = 30 * 24 * 3_600_000
"""For how long after its grace a tombstone waits for a repair to purge it. Time alone must not purge it, since hours in
which the nodes are off or idle bring the deletion to no node that missed it.
"""

FREED_AFTER_MS = 1000
"""How long an expired value stays whole, since the clients' estimates of the nodes' time differ a little."""

SMALL_BYTES = 192
"""The size up to which an expired record stays whole until its node is full. Listing it would cost what it frees."""

MOST = 2**53 - 1
"""The upper limit for each number in a write's version. Redis Lua scripts use doubles, which cannot
hold larger integers exactly.
"""

COPY_WRITERS = 2**16
"""The number of writer IDs that are reserved for imported values. A writer ID is a random number in each value's
version. An ID below this limit means that the value was imported, not written by a client.

Clients of holdfast's first release do not know about the reserved IDs. The range is small, so that those clients rarely
pick a reserved ID by chance.
"""


class WriteStamp(NamedTuple):
    """A version number of a value in the store. Later writes to the same key have greater ones."""

    token: int
    counter: int
    writer: int

    @property
    def version(self) -> tuple[int, int]:
        """The part that tells one write from another. A read with a token raises the token, and keeps this part."""
        return self.counter, self.writer

    @property
    def is_copy(self) -> bool:
        """Whether this version number was assigned by a bulk import, such as restoring a backup, rather than
        by an application's write.
        """
        return self.writer < COPY_WRITERS


NONE = WriteStamp(0, 0, 0)


def client_writer(random: float) -> int:
    """Return a writer ID for an application's write, given a ``random`` number from 0 to 1. Among concurrent writes of
    a key, the highest ID wins.

    IDs below `COPY_WRITERS` are never returned, because bulk imports use those.
    """
    return COPY_WRITERS + int(random * (MOST - COPY_WRITERS))


def copy_writer(random: float) -> int:
    """Return a writer ID for copying data into the store, for example from a backup. ``random``,
    from 0 to 1, selects the ID.

    These IDs are lower than those of ordinary clients. If two writes of a key tie, the copy therefore loses.
    """
    return int(random * COPY_WRITERS)


class Record(NamedTuple):
    """What a server of the key-value store keeps for one key: the value, its version, and its expiry time.

    The record may also set a minimum version for future writes of the key, in the field ``fence``.
    """

    stamp: WriteStamp
    """The version of the value. A key that was never written has the all-zero version, `NONE`."""
    value: bytes | None
    """The key's value, or None if the key was deleted or never written. It may be truncated if the read asked
    only for the record's header.
    """
    expires_ms: int = 0
    """When the value expires, in milliseconds since 1970; 0 for never.

    In a tombstone, this is the time of the deletion instead. All servers purge the tombstone a
    fixed period after that time.
    """
    fence: WriteStamp = NONE

    @property
    def highest(self) -> WriteStamp:
        """The version number that the next write of this key has to exceed.

        It is the stored value's version, or the version promised to a Paxos proposer (``fence``), whichever is higher.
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

    def kept_until_ms(self, now_ms: int, compared_ms: int) -> int:
        """Return when a node that was last compared at ``compared_ms`` drops this record by itself (0 for never).

        A node that nobody repairs does not wait for a repair, or it would fill up with tombstones.
        """
        # Keep expired values and tombstones for a grace period. Never start that period in the past, because
        # `expires_ms` may come from a client whose clock is behind.
        if not self.expires_ms and self.value is not None:
            return 0
        is_held = self.expires_ms > 0 and now_ms - compared_ms <= GRACE_MS // 2
        return max(self.expires_ms, now_ms) + GRACE_MS + (HELD_MS if is_held else 0)

    def freed_at_ms(self, now_ms: int, sent_ms: int) -> int:
        """Return when a node whose clock shows ``now_ms`` may replace this expiring value by a tombstone.

        The lifetime is counted from the sender's time or the stamp's, so a node whose clock is ahead frees nothing
        early.
        """
        ahead_ms = now_ms - max(sent_ms, self.stamp.counter // 1000)
        return self.expires_ms + max(0, min(GRACE_MS, ahead_ms)) + FREED_AFTER_MS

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
    """Encode ``key`` for storage in the key-value store, as in ``002a:name``. The hex prefix is the number of the
    partition that the key hashes to.
    """
    return b"%04x:%b" % key


def record_key(stored: bytes) -> RecordKey:
    """Split a stored key into its partition number and the user's key. For example,
    ``002a:name`` gives 0x2a and ``name``.
    """
    if stored[4:5] != b":":
        raise Misuse(
            f"cannot read the key {stored[:40]!r} on a node of the store: another release of holdfast stored "
            "it in a different format"
        )
    return RecordKey(int(stored[:4], 16), stored[5:])


ABSENT = Record(NONE, None)
"""What a node that has no record of a key reports for it."""


def unpack(data: bytes | None) -> Record:
    """Parse the bytes that a server of the key-value store keeps for one key: the value, its
    version and its expiry time.

    Raise `Misuse` if the format is unknown.
    """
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


def outlives(later: Record, ended: Record) -> bool:
    """Return whether ``later`` was written so long after ``ended`` was deleted or expired that it wins with any token.

    Nodes purge a record a whole grace after its end. The other half is the margin for their clocks.
    """
    ended_ms = ended.expires_ms
    return ended_ms > 0 and later.stamp.counter > max(ended.stamp.counter, (ended_ms + GRACE_MS // 2) * 1000)


def replaces(new: Record, old: Record) -> bool:
    """Return whether ``new`` is the later one of two records of a key."""
    return not outlives(old, new) if new.stamp > old.stamp else outlives(new, old)


def newest_of(records: Iterable[Record]) -> Record:
    """Return the latest of some records of one key. A copy that still has its value is preferred."""
    newest, *others = records
    for record in others:
        if newest.value is None if record.stamp == newest.stamp else replaces(record, newest):
            newest = record
    return newest


def highest_stamp(records: Iterable[Record], least: WriteStamp = NONE) -> WriteStamp:
    """Return the version that the next write of a key has to exceed. ``records`` are the key's
    copies on several replicas.

    The result is the highest version that any replica has stored or reserved. It is never lower than ``least``.
    """
    return max(least, *[record.highest for record in records])


KEPT = "kept"
"""The outcome of a write that the server has stored. A repeat of the same write gets this outcome too."""
NEWER = "newer"
"""The outcome of a write that arrived after a newer write of the same key. The server keeps the newer value. The late
write still counts as successful, as if it had been stored and then overwritten.
"""
FENCED = "fenced"
"""The outcome of a refused write: its version is below the minimum that the server has promised to enforce for the key.
The minimum never goes down, so sending the same write again cannot help.
"""


def accept(stored: Record, new: Record) -> tuple[str, Record]:
    """Decide whether a server of the key-value store accepts the write ``new``, given its current record
    ``stored`` for the same key.

    Return the reply, and the record that the server must keep. The reply is one of:

    - `KEPT`: the write is stored.
    - `FENCED`: the write is refused. A client has set a minimum version for this key, and the write is below it.
    - `NEWER`: the write is allowed, but the server already has a newer value and keeps that.
    """
    if new.stamp == stored.stamp:
        return KEPT, stored._replace(fence=max(stored.fence, new.fence))
    if new.stamp < stored.fence:
        return FENCED, stored
    if not replaces(new, stored):
        return NEWER, stored
    return KEPT, new._replace(fence=max(stored.fence, new.fence))


def promise(stored: Record, fence: WriteStamp) -> tuple[str, Record]:
    """Handle the prepare phase of Paxos for one key on one server: decide whether the server can promise to reject all
    future writes with a version lower than ``fence``. ``stored`` is the server's current record of the key.

    Return the answer, and the record that the server must keep. The answer is `KEPT` for yes and `FENCED` for no.
    """
    if fence == stored.fence and stored.stamp <= fence:
        # This repeats a Paxos prepare request that the server has already granted, so grant it again.
        return KEPT, stored
    if fence <= stored.highest:
        return FENCED, stored
    return KEPT, stored._replace(fence=fence)
