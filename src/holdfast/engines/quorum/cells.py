"""Writing and deleting a cell on a quorum.

A write succeeds once a majority of the nodes has stored it. Any two majorities share a node, so the next opening always
sees that write. Nodes that missed a write get a copy of the whole cell.

Of two puts for one version, at most one is accepted. But a node keeps the other, and a later opening that hears only
one node of each cannot tell which was accepted. So `core.cell` settles each put before it sends the next.
"""

from collections.abc import Sequence

from ...errors import OutcomeUnknown
from ...model import CellReply
from ..common.cell_change import PutArguments as PutArguments
from . import cell_openings
from . import cell_scripts as scripts
from .cell_copies import (
    Copies,
    QuorumCell,
    Stamp,
    check_synced,
    content_of,
    copies_in,
    is_known,
    newest_of,
    too_few,
    voters,
)
from .cell_layout import CopyOutcome, CopyVerb
from .node_layout import QuorumAck, QuorumFlag, QuorumReply
from .rounds import (
    Operation,
    QuorumRound,
    Replies,
    answered_by,
    at_once,
    check_majority,
    count_answers,
    count_missing,
    everywhere,
    majority,
    parts,
)


def _done(replies: Replies) -> list[int]:
    return [node for node, reply in enumerate(replies) if parts(reply)[:1] == [CopyOutcome.DONE]]


def put(cell: QuorumCell, put: PutArguments, *, even_if_full: bool = False) -> Operation[CellReply]:
    """Write to a cell, and return the result. Raises `OutcomeUnknown` if some nodes have the write, but no majority."""
    needed = majority(cell.size)
    body = cell.call(scripts.PUT_EVEN_IF_FULL if even_if_full else scripts.PUT, put.fence, *_encode(put))

    def enough(replies: Replies) -> bool:
        done = _done(replies)
        if len(done) >= needed or QuorumReply.UNSYNCED in replies or None not in replies:
            return True
        others = copies_in(replies)
        if done and len(done) + len(_may_catch_up(cell, done, others)) >= needed:
            return True
        has_failed = len(done) + count_missing(replies) < needed
        can_tell_why = len(done) + len(voters(cell.size, others)) >= needed
        return has_failed and can_tell_why

    replies = yield QuorumRound(everywhere(cell.size, body), enough)
    check_synced(replies)
    done = _done(replies)
    others = copies_in(replies)
    if done and others and count_answers(replies) >= needed:
        done += yield from _catch_up(cell, put, done, others)
    if len(done) >= needed:
        _, version, applied = replies[done[0]]
        outcomes = tuple(digit == ord(QuorumFlag.YES) for digit in applied)
        return CellReply(True, int(version), put.fence.token, None, outcomes, turnstile=put.fence.turnstile)
    return (yield from _refusal(cell, put, replies, done))


def _encode(put: PutArguments) -> list[bytes]:
    """Return the arguments of the script that follow the fence."""
    has_value = QuorumFlag.NO if put.value is None else QuorumFlag.YES
    arguments = [b"%d" % put.version, put.op_id.encode(), has_value, put.value or b""]
    for change in put.changes:
        verb = CopyVerb.DELETE if change.value is None else CopyVerb.CREATE if change.create else CopyVerb.SET
        arguments += (verb, change.key.encode(), change.value or b"")
    return arguments


def _refusal(cell: QuorumCell, put: PutArguments, replies: Replies, done: Sequence[int]) -> Operation[CellReply]:
    """Return the refusal of a put that only the minority ``done`` has stored. Raise if a majority shows no reason."""
    needed = majority(cell.size)
    others = copies_in(replies)
    unsure = bool(done) or any(reply is None or isinstance(reply, OutcomeUnknown) for reply in replies)
    if count_answers(replies) >= needed and cell_openings.later_fence(put.fence, others) is not None:
        return (yield from cell_openings.refuse(cell, put.fence, others, unsure=unsure))
    overtaken = _overtaken(put, others)
    if len(overtaken) >= needed:
        return cell_openings.refusal(newest_of(overtaken), unsure)
    if done:
        raise OutcomeUnknown(f"only {len(done)} of {cell.size} nodes have stored the write, which is no majority")
    known = voters(cell.size, others)
    if len(known) < needed:
        error = too_few("put", replies)
        raise OutcomeUnknown(str(error)) if unsure else error
    # A majority knows neither a later opening nor the version that the put expects.
    return cell_openings.refusal(newest_of(known), unsure)


def _overtaken(put: PutArguments, others: Copies) -> Copies:
    """Return the copies that have another put of the same opening in place of ``put``."""
    return {
        node: copy for node, copy in others.items() if copy.stamp.is_by(put.fence) and copy.stamp.version > put.version
    }


def _may_catch_up(cell: QuorumCell, done: Sequence[int], others: Copies) -> list[int]:
    """Return the nodes that may get a copy of a put that the nodes ``done`` have.

    A node that has lost the cell may have forgotten a later fence, so it must not help a put to its majority. It gets
    its copy once a majority has shown that there is no later fence.
    """
    is_accepted = len(done) >= majority(cell.size)
    return [
        node for node, copy in others.items() if copy.outcome == CopyOutcome.BEHIND and (copy.stands or is_accepted)
    ]


def _catch_up(cell: QuorumCell, put: PutArguments, done: Sequence[int], others: Copies) -> Operation[list[int]]:
    """Copy the cell from the nodes ``done``, which have ``put``, to those that are behind. Return who confirms."""
    fence = put.fence
    overtaken = _overtaken(put, others)
    behind = [node for node in _may_catch_up(cell, done, others) if node not in overtaken]
    if not behind:
        return []
    stamp = Stamp(fence.token, fence.opening, put.version + 1, False, put.op_id.encode())
    content = yield from content_of(cell, done, stamp)
    if content is None:
        return []
    body = cell.call(scripts.RESTORE, fence, b"%d" % stamp.version, *content.encode(op=True))
    is_needed = len(done) < majority(cell.size)
    acks = yield QuorumRound(dict.fromkeys(behind, body), answered_by(behind) if is_needed else at_once)
    return [node for node in behind if acks[node] == QuorumAck.YES]


def drop(cell: QuorumCell) -> Operation[bool]:
    """Delete a cell from every node that can be reached. Return whether it existed."""
    replies = yield QuorumRound(everywhere(cell.size, cell.call(scripts.DESCRIBE)), is_known)
    check_synced(replies)
    check_majority("drop", replies)
    copies = copies_in(replies)
    newest = newest_of(copies).stamp
    if newest.version or any(copy.fence.token for copy in copies.values()):
        body = cell.call(scripts.DROP, None, *newest.encode())
        check_majority("drop", (yield QuorumRound(everywhere(cell.size, body), answered_by(range(cell.size)))))
    return newest.version > 0 and not newest.dropped
