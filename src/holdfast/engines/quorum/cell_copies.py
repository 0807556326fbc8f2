"""The copies that the nodes of a quorum keep of a cell: which is the newest, and how it gets to other nodes."""

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, NamedTuple

from ..._transport.redis.protocol import ScriptCall, bulk
from ..._transport.redis.script import Script
from ...errors import HoldfastError, Unavailable, Unsupported
from ...model import Fence
from . import cell_scripts as scripts
from .node_layout import QuorumAck, QuorumFlag, QuorumReply
from .rounds import (
    Operation,
    QuorumRound,
    Replies,
    count_acks,
    count_answers,
    count_missing,
    majority,
    majority_error,
    parts,
)

SETTLE_S = 0.15
"""How long an operation waits for slow nodes if the copies of the others do not decide it."""


class QuorumCell(NamedTuple):
    """A cell on ``size`` nodes. ``keys`` has its four Redis keys in wire format, and ``now`` is the client's clock."""

    size: int
    keys: bytes
    now: Callable[[], float]

    def call(self, script: Script, fence: Fence | None = None, *args: bytes) -> ScriptCall:
        """Build the call of ``script``. Its arguments are the four fields of ``fence``, if given, and ``args``."""
        if fence is not None:
            args = (fence.turnstile.encode(), b"%d" % fence.token, fence.claim.encode(), b"%d" % fence.opening, *args)
        return ScriptCall(script, 5 + len(args), bulk("4") + self.keys + b"".join(map(bulk, args)))


class Stamp(NamedTuple):
    """The write that produced a copy. A newer stamp compares as greater."""

    token: int
    opening: int
    version: int
    dropped: bool
    op: bytes
    """The id of the put, or empty. A failed put can leave other data with the same version on a few nodes."""

    def is_by(self, fence: Fence) -> bool:
        return (self.token, self.opening) == (fence.token, fence.opening) and not self.dropped

    def encode(self) -> tuple[bytes, bytes, bytes]:
        """Return the token, the opening and the version as arguments of a script."""
        return b"%d" % self.token, b"%d" % self.opening, b"%d" % self.version


class CellCopy(NamedTuple):
    """What one node says about its copy of a cell."""

    outcome: int
    """What the script did, as a `CopyOutcome`."""
    stands: bool
    """False if the node may have lost the cell, and with it the fence that it had promised to keep."""
    stamp: Stamp
    writer: str
    """The claim that belongs to the stamp's token. It is empty if the node no longer knows it."""
    fence: Fence
    data: Sequence[Any]
    """The rest of the script's reply."""

    @classmethod
    def of(cls, reply: Sequence[Any]) -> CellCopy:
        outcome, stands, at, within, version, dropped, op, writer, turnstile, token, claim, opening, *data = reply
        stamp = Stamp(int(at), int(within), int(version), dropped == QuorumAck.YES, op)
        fence = Fence(turnstile.decode(), int(token), claim.decode(), int(opening))
        return cls(outcome, stands == QuorumAck.YES, stamp, writer.decode(), fence, data)


type Copies = Mapping[int, CellCopy]
"""The copies by the index of their node."""

_DESCRIBED = 12


def copies_in(replies: Replies) -> dict[int, CellCopy]:
    return {node: CellCopy.of(reply) for node, reply in enumerate(replies) if len(parts(reply)) >= _DESCRIBED}


def voters(size: int, copies: Copies) -> Copies:
    """Return the ``copies`` that count for a majority.

    A node that has once lost its data cannot tell a lost cell from a new one, so it does not count until it has a copy.
    The exception is a cell that all nodes report as never opened. Without it, no cell could be created once most nodes
    have been replaced.
    """
    if len(copies) == size and not any(copy.stamp.version for copy in copies.values()):
        return copies
    return {node: copy for node, copy in copies.items() if copy.stands}


def is_known(replies: Replies) -> bool:
    """Return whether the copies that count are a majority, or no further reply can make them one."""
    size = len(replies)
    return (
        QuorumReply.UNSYNCED in replies
        or None not in replies
        or len(voters(size, copies_in(replies))) >= majority(size)
    )


def newest_of(copies: Copies) -> CellCopy:
    return max(copies.values(), key=lambda copy: copy.stamp)


def nodes_with(copies: Copies, stamp: Stamp) -> list[int]:
    return [node for node, copy in copies.items() if copy.stamp == stamp]


def check_synced(replies: Replies) -> None:
    if QuorumReply.UNSYNCED in replies:
        raise Unsupported(
            "cells (lock-protected values) need Redis nodes that write to disk before they answer: set "
            "appendonly yes, appendfsync always and no-appendfsync-on-rewrite no on each node, and allow "
            "holdfast's user to read these settings (+config|get)"
        )


def too_few(what: str, replies: Replies) -> HoldfastError:
    """Return the exception for ``replies`` in which the copies that count are no majority."""
    lost = sum(not copy.stands for copy in copies_in(replies).values())
    if not lost or count_answers(replies) < majority(len(replies)):
        return majority_error(what, replies)
    return Unavailable(
        f"the {what} request needs a majority of nodes that know the cell, but {lost} of {len(replies)} have lost "
        "their data and have no copy of it; bring the other nodes back, or drop() the cell if its data is lost"
    )


class CellContent(NamedTuple):
    """A whole copy of a cell, as it is sent to another node."""

    copy: CellCopy
    value: bytes | None
    applied: bytes
    """For each change of an entry in the last put, "1" if it had an effect and "0" if not."""
    entries: Sequence[bytes]
    """The entries as a flat list: key, value, key, value, and so on."""

    @classmethod
    def of(cls, copy: CellCopy) -> CellContent:
        return cls(copy, *copy.data)

    def encode(self, *, op: bool) -> list[bytes]:
        """Return the data as arguments of a script. With ``op``, the receiver recognizes a repeat of the last put."""
        last = (self.copy.stamp.op, self.applied) if op else (b"", b"")
        return [self.value or b"", QuorumFlag.NO if self.value is None else QuorumFlag.YES, *last, *self.entries]


def content_of(cell: QuorumCell, has: Collection[int], stamp: Stamp) -> Operation[CellContent | None]:
    """Fetch the copy with ``stamp`` from one of the nodes ``has``. Return None if none of them supplies it."""

    def found(replies: Replies) -> CellCopy | None:
        return next((copy for copy in copies_in(replies).values() if copy.stamp == stamp), None)

    def enough(replies: Replies) -> bool:
        return None not in replies or found(replies) is not None

    copy = found((yield QuorumRound(dict.fromkeys(has, cell.call(scripts.DUMP)), enough)))
    return copy and CellContent.of(copy)


def write_back(cell: QuorumCell, has: Collection[int], stamp: Stamp) -> Operation[bool]:
    """Copy the content with ``stamp`` from the nodes ``has`` to the others. Return whether a majority has it then.

    A node with a later fence refuses. That holder may have read other content, and bases its own writes on that.
    """
    content = yield from content_of(cell, has, stamp)
    if content is None:
        return False
    copy = content.copy
    fence = Fence(copy.fence.turnstile, stamp.token, copy.writer, stamp.opening) if copy.writer else copy.fence
    body = cell.call(scripts.WRITE_BACK, fence, *stamp.encode(), *content.encode(op=True))
    needed = majority(cell.size) - len(has)

    def enough(replies: Replies) -> bool:
        return count_acks(replies) >= needed or count_acks(replies) + count_missing(replies) < needed

    replies = yield QuorumRound({node: body for node in range(cell.size) if node not in has}, enough)
    return count_acks(replies) >= needed
