"""Writing and deleting a value that is replicated on several independent Redis servers. Such a value is called a cell.

A lock holder must open a cell before writing it. Opening has two steps. First the holder stores its fencing token on a
majority of the servers, which locks out earlier writers. Then it makes sure that a majority has the newest content.

A write succeeds once a majority has stored it. Any two majorities share a server, so the next client to open the cell
always sees that write. Servers that missed a write get a copy of the whole cell.

The functions here do no I/O. They are generators that yield requests, as the module `rounds` describes.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from ...errors import OutcomeUnknown, Unavailable, Unsupported
from ...model import CellReply, Change, Fence
from ..redis.protocol import ScriptCall, bulk
from ..redis.scripts import Script
from . import cell_scripts as scripts
from .rounds import (
    Operation,
    QuorumRound,
    Replies,
    acks_are_decided,
    answered_by,
    at_once,
    check_majority,
    count_acks,
    count_answers,
    count_missing,
    everywhere,
    majority,
    majority_error,
    parts,
)

Stamp = tuple[int, int, int, bytes]
"""A tuple that identifies one version of a replicated value. A newer version compares as greater.

A lock holder must register with the servers before it writes, and can register more than once. The items are:

- the writer's fencing token
- how many times that writer had registered
- the version number
- the id of the write

The id is needed because a failed write can leave different data with the same version number on a few servers.
"""

NO_FENCE = [b"", b"", b"", b""]
"""Empty placeholders for the four arguments that tell a Lua script who the writer is. They are passed to scripts
that do not check the writer.
"""


class PutArguments(NamedTuple):
    """The arguments of one write to a cell (a stored value that only a lock's holder may write)."""

    # `op_id` is a unique id for this write. It lets a server recognize a repeated request, so that the
    # write is not applied twice.

    fence: Fence
    version: int
    op_id: str
    value: bytes | None
    changes: Sequence[Change]


def call_of(script: Script, keys: bytes, args: Sequence[bytes]) -> ScriptCall:
    """Build the Redis command that runs the Lua ``script`` with ``args``, to read or write a replicated value.

    ``keys`` holds the four Redis keys that the script uses, already encoded in Redis's wire format.
    """
    return ScriptCall(script, 5 + len(args), bulk("4") + keys + b"".join(map(bulk, args)))


def fence_of(fence: Fence) -> list[bytes]:
    """Encode a lock holder's identity and fencing token (``fence``) as arguments for a Redis Lua script."""
    return [fence.turnstile.encode(), b"%d" % fence.token, fence.claim.encode(), b"%d" % fence.opening]


def check(replies: Replies, what: str) -> None:
    """Check the Redis servers' ``replies`` to a quorum operation. Raise an exception if fewer than a majority have
    replied, or if a server does not sync to disk and so may lose acknowledged writes.
    """
    # `what` names the operation, for use in the error message.
    _check_synced(replies)
    check_majority(what, replies)


def _check_synced(replies: Replies) -> None:
    if b"U" in replies:
        raise Unsupported(
            "cells (lock-protected values) need Redis nodes that write to disk before they answer: set "
            "appendonly yes, appendfsync always and no-appendfsync-on-rewrite no on each node, and allow "
            "holdfast's user to read these settings (+config|get)"
        )


def _nodes_with(replies: Replies, outcome: int) -> list[int]:
    return [node for node, reply in enumerate(replies) if parts(reply)[:1] == [outcome]]


class ChosenCopy:
    """The newest copy of a replicated value, as found by a client that is preparing to write it. ``content`` is the
    data, and ``newest`` is its version.

    Only some Redis servers may have this copy, so the client first stores it on a majority. If that step is
    retried, it uses the same copy.
    """

    __slots__ = ("content", "newest")

    def __init__(self) -> None:
        self.newest: Stamp | None = None
        self.content: CellContent | None = None


def open_cell(size: int, keys: bytes, fence: Fence, choice: ChosenCopy) -> Operation[CellReply]:
    """Make the caller the only client that may write a replicated value. Return a reply with the current value.

    - ``size``: the number of Redis servers. A majority must agree.
    - ``keys``: where Redis stores the value.
    - ``fence``: the caller's lock and fencing token.
    - ``choice``: keeps this function's progress between retries. Pass the same object each time.
    """

    def raised(replies: Replies) -> list[int]:
        return [node for node in _nodes_with(replies, 1) if replies[node][6] == 1]

    def enough(replies: Replies) -> bool:
        if b"U" in replies or len(raised(replies)) >= majority(size):
            return True
        return len(raised(replies)) + count_missing(replies) < majority(size) and (
            count_answers(replies) >= majority(size) or None not in replies
        )

    # Store the caller's fencing token on the Redis servers, so that they reject writes from earlier lock holders.
    replies = yield QuorumRound(everywhere(size, call_of(scripts.RAISE, keys, fence_of(fence))), enough)
    check(replies, "open")
    for node in _nodes_with(replies, 2):
        _, token, _, _, version, _, _, turnstile = replies[node]
        return CellReply(False, int(version), int(token), foreign=True, turnstile=turnstile.decode())
    stamps = {node: stamp_of(replies[node][2:6]) for node in raised(replies)}
    refused = _nodes_with(replies, 0)
    if len(stamps) < majority(size):
        if refused:
            token = max(int(replies[node][1]) for node in refused)
            return CellReply(False, max(int(replies[node][4]) for node in refused), token, turnstile=fence.turnstile)
        raise majority_error("open", replies)
    newest = max(stamps.values())
    if begun := newest[:2] == (fence.token, fence.opening):
        version = newest[2]
    else:
        # Choose the newest version of the value, to copy it to the other Redis servers. If an earlier attempt already
        # chose a version, keep that one: some servers may have received it.
        newest = choice.newest = choice.newest or newest
        # The copy counts as a new write, so it gets the next version number.
        version = newest[2] + 1
    has = [node for node, stamp in stamps.items() if stamp == newest]
    if not (begun and len(has) >= majority(size)):
        lacks = [node for node in _nodes_with(replies, 1) if node not in has]
        if lacks and choice.content is None:
            choice.content = yield from content_of(size, keys, has, newest)
            if choice.content is None:
                raise Unavailable(
                    "cannot write the cell: its newest data must first be copied to the Redis nodes that "
                    "lack it, but the nodes that have it no longer answer; try again"
                )
        yield from _commit(size, keys, fence, newest, version, lacks, choice.content)
    value: bytes | None = replies[has[0]][7] if has else choice.content and choice.content.value
    return CellReply(True, version, fence.token, value, (), False, fence.turnstile)


def stamp_of(parts: Sequence[bytes]) -> Stamp:
    """Parse the version of a replicated value from a Redis reply. Return a tuple that is greater for newer versions.

    ``parts`` holds the writer's fencing token, a counter that breaks ties between equal tokens, the version
    number, and the id of the write.
    """
    at, within, version, op = parts
    return int(at), int(within), int(version), op


def _commit(
    size: int, keys: bytes, fence: Fence, newest: Stamp, version: int, lacks: Sequence[int], content: CellContent | None
) -> Operation[None]:
    """Save a replicated value again on a majority of the Redis servers, under the caller's fencing token. Unfinished
    writes by earlier lock holders can then no longer override it.

    - ``newest``: identifies the copy of the value to save.
    - ``version``: the version number to give it.
    - ``lacks``: the servers that do not have this copy.
    - ``content``: the data to send to those servers.
    """
    at, within, before, op = newest
    commit = call_of(scripts.COMMIT, keys, [*fence_of(fence), b"%d" % at, b"%d" % within, b"%d" % before, op,
                                          b"%d" % version])  # fmt: skip
    bodies = everywhere(size, commit)
    if content is not None:
        restore = call_of(scripts.RESTORE, keys, [*fence_of(fence), b"%d" % version, *content.body(op=False)])
        bodies.update(dict.fromkeys(lacks, restore))

    replies = yield QuorumRound(bodies, acks_are_decided)
    if count_acks(replies) < majority(size):
        if count_answers(replies) >= majority(size):
            raise OutcomeUnknown(
                "could not open the cell for writing, because another client tried to open it at the same "
                "time; only the lock's holder may write the cell, so check that this client still holds the "
                "lock before trying again"
            )
        raise _partly(replies, count_acks(replies)) or majority_error("open", replies)


class CellContent(NamedTuple):
    """One Redis server's copy of a replicated record: its data, its version, and the lock holder that may write it."""

    stamp: Stamp
    applied: bytes
    """The results of the last write's updates to `entries`, as one ASCII digit per update.

    "1" means that the update took effect. "0" means that it did not, for example because it
    deleted a key that did not exist.
    """
    value: bytes | None
    fence: Fence
    entries: Sequence[bytes]
    """The record's key-value entries as a flat list: key, value, key, value, and so on."""

    @classmethod
    def of(cls, dump: Sequence[Any]) -> CellContent:
        """Parse one Redis server's copy of a replicated value into a `CellContent`. ``dump`` is the server's
        reply to the Lua script `DUMP`.
        """
        applied, has_value, value, turnstile, token, claim, opening, entries = dump[4:]
        fence = Fence(turnstile.decode(), int(token), claim.decode(), int(opening))
        return cls(stamp_of(dump[:4]), applied, value if has_value else None, fence, entries)

    def body(self, *, op: bool) -> list[bytes]:
        """Encode this record's data as arguments for the Lua script that copies it to another Redis server."""
        # If `op` is true, include the id and result of the record's last write. The receiving server can then
        # recognize a retry of that write.
        last = (self.stamp[3], self.applied) if op else (b"", b"")
        return [self.value or b"", b"0" if self.value is None else b"1", *last, *self.entries]


def content_of(size: int, keys: bytes, has: Sequence[int], stamp: Stamp) -> Operation[CellContent | None]:
    """Fetch one version of a replicated value from Redis. Return its content, or None if no server supplies it.

    - ``size``: the number of Redis servers.
    - ``keys``: where Redis stores the value.
    - ``has``: the servers to ask.
    - ``stamp``: the version to fetch.
    """

    def copies(replies: Replies) -> list[CellContent]:
        return [one for reply in replies if parts(reply) and (one := CellContent.of(parts(reply))).stamp == stamp]

    def enough(replies: Replies) -> bool:
        return None not in replies or bool(copies(replies))

    replies = yield QuorumRound(dict.fromkeys(has, call_of(scripts.DUMP, keys, NO_FENCE)), enough)
    return next(iter(copies(replies)), None)


# The following code writes to a cell (a lock-protected value) on a majority of the servers.


def put(size: int, keys: bytes, put: PutArguments) -> Operation[CellReply]:
    """Write to a cell (a stored value that is replicated on ``size`` Redis servers), and return the result.

    ``put`` describes the write, and ``keys`` holds the cell's encoded Redis keys. The write succeeds once a majority of
    the servers has stored it. Raises `OutcomeUnknown` if some have stored it, but not a majority.
    """
    args = [*fence_of(put.fence), b"%d" % put.version, put.op_id.encode()]
    args += (b"0" if put.value is None else b"1", put.value or b"")
    for change in put.changes:
        verb = b"delete" if change.value is None else b"create" if change.create else b"set"
        args += (verb, change.key.encode(), change.value or b"")

    def enough(replies: Replies) -> bool:
        done = len(_nodes_with(replies, 1))
        if b"U" in replies or done >= majority(size):
            return True
        return done + count_missing(replies) < majority(size) and (
            count_answers(replies) >= majority(size) or None not in replies
        )

    replies = yield QuorumRound(everywhere(size, call_of(scripts.PUT, keys, args)), enough)
    _check_synced(replies)
    done, behind, refused = (_nodes_with(replies, outcome) for outcome in (1, 3, 0))
    if count_answers(replies) < majority(size):
        raise _partly(replies, len(done)) or majority_error("put", replies)
    if done and behind:
        done += yield from _catch_up(size, keys, put, int(replies[done[0]][2]), done, behind)
    if len(done) >= majority(size):
        _, token, version, applied = replies[done[0]]
        outcomes = tuple(one == 49 for one in applied)  # 49 is the character "1"
        return CellReply(True, int(version), int(token), None, outcomes, False, put.fence.turnstile)
    if (partly := _partly(replies, len(done))) is not None:
        raise partly
    not_done = refused or behind
    if not not_done:
        raise majority_error("put", replies)
    newest = max(not_done, key=lambda node: int(replies[node][1]))
    unsure = any(reply is None or isinstance(reply, OutcomeUnknown) for reply in replies)
    return CellReply(False, int(replies[newest][2]), int(replies[newest][1]), unsure=unsure)


def _partly(replies: Replies, done: int) -> OutcomeUnknown | None:
    """Return an `OutcomeUnknown` error for a write that only ``done`` servers, less than a majority, have stored.
    Return None if ``done`` is 0.
    """
    why = f"only {done} of {len(replies)} nodes have stored the write, which is less than a majority"
    return OutcomeUnknown(why) if done else None


def _catch_up(
    size: int, keys: bytes, put: PutArguments, version: int, done: Sequence[int], behind: Sequence[int]
) -> Operation[list[int]]:
    """Copy a replicated value from the up-to-date Redis servers ``done`` to the outdated servers ``behind``. Return the
    servers that confirmed the copy.

    ``put`` is the latest write, and ``version`` is the version number that it produced. ``keys`` says where Redis
    stores the value, and ``size`` is the total number of servers.
    """
    fence = put.fence
    content = yield from content_of(size, keys, done, (fence.token, fence.opening, version, put.op_id.encode()))
    if content is None:
        return []
    body = call_of(scripts.RESTORE, keys, [*fence_of(fence), b"%d" % version, *content.body(op=True)])
    needed = len(done) < majority(size)
    acks = yield QuorumRound(dict.fromkeys(behind, body), answered_by(behind) if needed else at_once)
    return [node for node in behind if acks[node] == 1]


def _refused_or_complete(replies: Replies) -> bool:
    return b"U" in replies or None not in replies


def drop(size: int, keys: bytes) -> Operation[bool]:
    """Delete a replicated value from every Redis server that can be reached. Return whether it existed.

    ``size`` says how many servers there are. ``keys`` holds the encoded Redis keys of the value and its related data.
    """
    body = call_of(scripts.DROP, keys, NO_FENCE)
    replies = yield QuorumRound(everywhere(size, body), _refused_or_complete)
    check(replies, "drop")
    return count_acks(replies) > 0
