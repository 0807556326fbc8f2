"""Opening a dropped cell on a quorum. No I/O.

A tombstone keeps the stamp of the last writer, so that it outranks the copy on a node that missed the drop. It would
also outrank a new cell that is opened with a lower token. So such an opening first lowers the tombstones on all nodes.
"""

from ...errors import OutcomeUnknown
from ...model import Fence
from . import cell_scripts as scripts
from .cell_copies import CellCopy, Copies, QuorumCell, copies_in, newest_of
from .cell_layout import CopyTombstone
from .rounds import Operation, QuorumRound, answered_by, count_acks, everywhere

LOWERED = CopyTombstone.LOWERED_TOKEN, CopyTombstone.LOWERED_OPENING
"""The token and the opening of a lowered tombstone. Every written copy outranks it."""


def has_ended(fence: Fence, copy: CellCopy) -> bool:
    """Return whether ``copy`` is the tombstone of the opening ``fence``, or of a later one."""
    return copy.stamp.dropped and copy.stamp[:2] >= (fence.token, fence.opening)


def is_outranked(fence: Fence, copies: Copies) -> bool:
    """Return whether some node may have a tombstone that outranks what is written under ``fence``.

    A lowered tombstone counts, since the lowering may have been interrupted before it reached all nodes.
    """
    if not copies or not (stamp := newest_of(copies).stamp).dropped:
        return False
    return stamp[:2] == LOWERED or stamp[:2] > (fence.token, fence.opening)


def lower_tombstones(cell: QuorumCell) -> Operation[None]:
    """Lower the tombstones of a dropped cell. Raises `OutcomeUnknown` unless all nodes confirm it."""
    all_answer = answered_by(range(cell.size))
    copies = copies_in((yield QuorumRound(everywhere(cell.size, cell.call(scripts.DESCRIBE)), all_answer)))
    if len(copies) == cell.size and not newest_of(copies).stamp.dropped:
        return  # an interrupted opening has lowered them all
    if len(copies) == cell.size and all(copy.stamp.dropped or not copy.stamp.version for copy in copies.values()):
        bodies = {node: cell.call(scripts.LOWER, None, *copy.stamp.encode()) for node, copy in copies.items()}
        if count_acks((yield QuorumRound(bodies, all_answer))) == cell.size:
            return
    raise OutcomeUnknown(
        "this cell was dropped, and a lease that is older than its last writer's can open it only while all nodes "
        "answer and know of the drop; acquire the lock anew, or drop() the cell again once all nodes are back"
    )
