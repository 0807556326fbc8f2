"""Opening a cell on a quorum, and refusing those whom an opening has shut out.

Opening has two steps, as in Paxos. First the holder raises the fence on a majority of the nodes, which then refuse
earlier writers. Then it stamps the newest of their copies with its own token and the next version, again on a majority.

**An opening takes effect with its second step.** Until then, reads show the earlier token with the earlier version. A
raised fence alone is therefore no reason to tell an earlier writer that it is shut out: the opening may never finish.
That writer is refused only once a majority has the stamp of a later opening. If need be, it finishes that opening
itself. It may do so only if the opener cannot have chosen another copy, since both write under the same stamp.
"""

from collections.abc import Collection

from ...errors import HoldfastError, OutcomeUnknown, Unavailable
from ...model import CellReply, Fence
from . import cell_copies
from . import cell_scripts as scripts
from .cell_copies import (
    CellContent,
    CellCopy,
    Copies,
    QuorumCell,
    Stamp,
    check_synced,
    content_of,
    copies_in,
    newest_of,
    nodes_with,
    too_few,
    voters,
)
from .cell_layout import CopyOutcome
from .cell_tombstones import has_ended, is_outranked, lower_tombstones
from .node_layout import QuorumReply
from .rounds import (
    Operation,
    QuorumRound,
    Replies,
    acks_are_decided,
    answered_by,
    count_acks,
    count_answers,
    count_missing,
    everywhere,
    majority,
    majority_error,
)

AT_ONCE_S = 0.05
"""How long the nodes may take to raise a fence before they have to confirm it.

A node that answered early in a longer round may since have lost its data, and been filled again by an earlier holder.
This is the shortest TTL, and so the shortest time for which such a node sits out.
"""


class ChosenCopy:
    """The copy that an opening has begun to stamp. A retry must stamp the same, since some nodes may have it."""

    __slots__ = ("content", "newest")

    def __init__(self) -> None:
        self.newest: Stamp | None = None
        self.content: CellContent | None = None


def open_cell(cell: QuorumCell, fence: Fence, choice: ChosenCopy) -> Operation[CellReply]:
    """Make ``fence`` the only writer of the cell, and return its value. Pass the same ``choice`` for each retry."""
    replies = yield from _raise_fence(cell, fence)
    if is_outranked(fence, copies_in(replies)):
        yield from lower_tombstones(cell)
        replies = yield from _raise_fence(cell, fence)
    copies = copies_in(replies)
    for copy in copies.values():
        if copy.outcome == CopyOutcome.FOREIGN:
            return CellReply(False, copy.stamp.version, copy.fence.token, foreign=True, turnstile=copy.fence.turnstile)
    raised = _raised(cell, fence, copies)
    if len(raised) < majority(cell.size):
        if count_answers(replies) >= majority(cell.size) and later_fence(fence, copies) is not None:
            return (yield from refuse(cell, fence, copies, unsure=False))
        error = too_few("open", replies)
        # Another client may finish the opening, wherever the fence was raised.
        raise OutcomeUnknown(str(error)) if raised and isinstance(error, Unavailable) else error
    newest = newest_of(raised).stamp
    if not newest.is_by(fence):
        newest = choice.newest or newest
    has = nodes_with(raised, newest)
    if not (newest.is_by(fence) and len(has) >= majority(cell.size)):
        yield from _commit(cell, fence, newest, copies, choice)
    value: bytes | None = raised[has[0]].data[0] if has else choice.content and choice.content.value
    return CellReply(True, _version_after(newest, fence), fence.token, value, turnstile=fence.turnstile)


def _version_after(newest: Stamp, fence: Fence) -> int:
    return newest.version + (not newest.is_by(fence))


def _raised(cell: QuorumCell, fence: Fence, copies: Copies) -> Copies:
    """Return the ``copies`` that are behind ``fence`` and count for a majority."""
    raised = {node: copy for node, copy in copies.items() if copy.fence == fence}
    # A new cell stays new if its first opening is interrupted.
    is_new = len(raised) == cell.size and newest_of(raised).stamp.version <= 1
    return raised if is_new else voters(cell.size, raised)


def _raise_fence(cell: QuorumCell, fence: Fence) -> Operation[Replies]:
    """Do the first step of an opening, and return the replies of the nodes."""
    needed = majority(cell.size)

    def enough(replies: Replies) -> bool:
        copies = copies_in(replies)
        if QuorumReply.UNSYNCED in replies or None not in replies or len(_raised(cell, fence, copies)) >= needed:
            return True
        willing = sum(copy.outcome == CopyOutcome.DONE for copy in copies.values())
        return willing + count_missing(replies) < needed <= len(copies)

    started = cell.now()
    replies = yield QuorumRound(everywhere(cell.size, cell.call(scripts.RAISE, fence)), enough)
    check_synced(replies)
    raised = _raised(cell, fence, copies_in(replies))
    if len(raised) >= needed and cell.now() - started > AT_ONCE_S:
        again = copies_in((yield QuorumRound(dict.fromkeys(raised, cell.call(scripts.DESCRIBE)), answered_by(raised))))
        if any(node not in again or again[node][:-1] != copy[:-1] for node, copy in raised.items()):
            raise OutcomeUnknown("a node changed or went away while the cell was being opened; try again")
    return replies


def _commit(cell: QuorumCell, fence: Fence, newest: Stamp, copies: Copies, choice: ChosenCopy) -> Operation[None]:
    """Do the second step of an opening: stamp the copy ``newest`` on a majority. ``copies`` is what the nodes have."""
    raised = {node: copy for node, copy in copies.items() if copy.fence == fence}
    has = nodes_with(raised, newest)
    lacks: Collection[int] = [node for node, copy in raised.items() if node not in has or not copy.stands]
    if lacks and choice.content is None:
        choice.content = yield from content_of(cell, has, newest)
        if choice.content is None:
            raise OutcomeUnknown(
                "cannot write the cell: its newest data must first be copied to the Redis nodes that "
                "lack it, but the nodes that have it no longer answer; try again"
            )
    choice.newest = newest
    version = b"%d" % _version_after(newest, fence)
    bodies = everywhere(cell.size, cell.call(scripts.COMMIT, fence, *newest.encode(), newest.op, version))
    if choice.content is not None:
        content = choice.content.encode(op=choice.content.copy.stamp.is_by(fence))
        bodies.update(dict.fromkeys(lacks, cell.call(scripts.RESTORE, fence, version, *content)))
    replies = yield QuorumRound(bodies, acks_are_decided)
    if count_acks(replies) >= majority(cell.size):
        return
    if count_answers(replies) < majority(cell.size):
        raise OutcomeUnknown(str(majority_error("open", replies)))
    raise OutcomeUnknown(
        "could not open the cell for writing, because another client tried to open it at the same "
        "time; only the lock's holder may write the cell, so check that this client still holds the "
        "lock before trying again"
    )


def later_fence(fence: Fence, copies: Copies) -> Fence | None:
    """Return the latest fence in ``copies`` that shuts out ``fence``, or None if there is none."""
    later = [copy.fence for copy in copies.values() if _shuts_out(copy.fence, fence)]
    return max(later, key=lambda other: (other.token, other.opening), default=None)


def _shuts_out(stored: Fence, writer: Fence) -> bool:
    if stored.token != writer.token:
        return stored.token > writer.token
    return stored.claim != writer.claim or stored.opening > writer.opening


def _taken_over(fence: Fence, copies: Copies) -> Copies:
    """Return the ``copies`` that have the stamp of an opening which shuts out ``fence``."""
    return {
        node: copy
        for node, copy in copies.items()
        if not copy.stamp.dropped
        and _shuts_out(Fence(fence.turnstile, copy.stamp.token, copy.writer or fence.claim, copy.stamp.opening), fence)
    }


def refusal(copy: CellCopy, unsure: bool) -> CellReply:
    """Return the reply for a writer that is refused because the cell is as ``copy`` says."""
    if copy.stamp.dropped:
        return CellReply(False, unsure=unsure)
    return CellReply(False, copy.stamp.version, copy.stamp.token, turnstile=copy.fence.turnstile, unsure=unsure)


def refuse(cell: QuorumCell, fence: Fence, copies: Copies, *, unsure: bool) -> Operation[CellReply]:
    """Return the refusal for ``fence``, once a later opening has taken effect. One of ``copies`` has a later fence.

    ``unsure`` says that a node may have the refused put. If the later opening cannot be finished, this raises
    `OutcomeUnknown` in that case, and otherwise `Unavailable`.
    """
    taken = _taken_over(fence, copies)
    later = later_fence(fence, copies)
    if len(taken) >= majority(cell.size):
        return refusal(newest_of(taken), unsure)
    assert later is not None
    if has_ended(later, newest := newest_of(copies)):
        return refusal(newest, unsure)
    why = "it is interrupted, or still under way"
    try:
        if (opened := (yield from _finish(cell, later))) is not None:
            return refusal(opened, unsure)
    except HoldfastError as error:
        why = str(error)
    raise (OutcomeUnknown if unsure else Unavailable)(
        f"the cell is being opened with the token {later.token}, and that has not finished: {why}"
    )


def _finish(cell: QuorumCell, fence: Fence) -> Operation[CellCopy | None]:
    """Finish another client's opening. Return the copy that a majority has then, or None if that cannot be done now."""
    needed = majority(cell.size)
    if len(_raised(cell, fence, copies_in((yield from _raise_fence(cell, fence))))) < needed:
        return None

    def enough(replies: Replies) -> bool:
        copies = copies_in(replies)
        return None not in replies or (len(copies) >= needed and newest_of(copies).stamp.is_by(fence))

    round = QuorumRound(everywhere(cell.size, cell.call(scripts.DESCRIBE)), enough, cell_copies.SETTLE_S)
    raised = _raised(cell, fence, copies_in((yield round)))
    if not raised:
        return None
    copy = newest_of(raised)
    if has_ended(fence, copy):
        return copy
    has = nodes_with(raised, copy.stamp)
    if copy.stamp.is_by(fence):
        return copy if len(has) >= needed or (yield from cell_copies.write_back(cell, has, copy.stamp)) else None
    if not _is_only_choice(cell, raised, has):
        return None
    yield from _commit(cell, fence, copy.stamp, raised, ChosenCopy())
    return copy._replace(stamp=Stamp(fence.token, fence.opening, copy.stamp.version + 1, False, b""))


def _is_only_choice(cell: QuorumCell, raised: Copies, has: Collection[int]) -> bool:
    """Return whether each majority that the opener may have heard includes one of the nodes ``has``, and nothing newer.

    A copy does not change behind a raised fence, so the opener saw the same copies as ``raised``.
    """
    return len(raised) == cell.size and cell.size - len(has) < majority(cell.size)
