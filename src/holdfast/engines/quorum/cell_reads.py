"""Reading a cell on a quorum.

Content that a majority has is the last successful write. A minority may have newer content, from a write that was never
confirmed. If no majority agrees, the reader first copies the newest content to a majority, so that no later read
returns older content. This is the write-back of Attiya, Bar-Noy and Dolev.

The token of a snapshot is that of the content's stamp. A fence that is merely raised does not show, since its opening
has not taken effect yet (see `cell_openings`).
"""

from collections import Counter
from collections.abc import Sequence

from ...errors import Unavailable
from ...model import CellSnapshot, with_last_write
from . import cell_copies
from . import cell_scripts as scripts
from .cell_copies import (
    CellCopy,
    Copies,
    QuorumCell,
    check_synced,
    copies_in,
    is_known,
    newest_of,
    nodes_with,
    too_few,
    voters,
)
from .cell_layout import CopySelection
from .node_layout import QuorumFlag
from .rounds import Operation, QuorumRound, Replies, everywhere, majority


def read(cell: QuorumCell, wanted: Sequence[str] | None, with_value: bool = True) -> Operation[CellSnapshot]:
    """Read a cell from a majority of the nodes. ``wanted`` lists the keys of entries, or is None for all."""
    args = [CopySelection.ALL] if wanted is None else [CopySelection.LISTED, *(key.encode() for key in wanted)]
    wants_value = QuorumFlag.YES if with_value else QuorumFlag.NO
    bodies = everywhere(cell.size, cell.call(scripts.READ, None, wants_value, *args))

    def is_agreed(replies: Replies) -> bool:
        return None not in replies or _agreed(cell, voters(cell.size, copies_in(replies))) is not None

    # If the first copies differ and cannot be made equal, those of the slow nodes may still give one a majority.
    for round in (QuorumRound(bodies, is_known), QuorumRound(bodies, is_agreed, cell_copies.SETTLE_S)):
        replies = yield round
        check_synced(replies)
        copies = voters(cell.size, copies_in(replies))
        if len(copies) < majority(cell.size):
            raise too_few("read", replies)
        if (agreed := _agreed(cell, copies)) is not None:
            return _snapshot(agreed, copies)
        newest = newest_of(copies)
        has = nodes_with(copies, newest.stamp)
        if newest.stamp.dropped or (yield from cell_copies.write_back(cell, has, newest.stamp)):
            return _snapshot(newest, copies)
    raise Unavailable(
        "cannot read the value right now: the Redis servers have different versions of it, and a new lock "
        "holder has not finished synchronizing them; try again"
    )


def _agreed(cell: QuorumCell, copies: Copies) -> CellCopy | None:
    counts = Counter(copy.stamp for copy in copies.values())
    return next((copy for copy in copies.values() if counts[copy.stamp] >= majority(cell.size)), None)


def _snapshot(copy: CellCopy, copies: Copies) -> CellSnapshot:
    stamp = copy.stamp
    if stamp.dropped or not stamp.version:
        return CellSnapshot()
    value, flat = copy.data
    entries = {key.decode(): data for key, data in zip(flat[::2], flat[1::2], strict=True)}
    claim = max(other.writer for other in copies.values() if other.stamp.token == stamp.token)
    return with_last_write(CellSnapshot(value, stamp.version, stamp.token, claim, entries), stamp.opening, stamp.op)
