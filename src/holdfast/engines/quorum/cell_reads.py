"""Reading a value that is replicated on several independent Redis servers. Such a value is called a cell.

If a majority of the servers has the same content, that content is the last successful write, and is returned. A
minority may have newer content, from a write that was never confirmed.

If no majority agrees, the reader first copies the newest content to more servers, until a majority has it. No later
read can then return older content. This is the write-back of Attiya, Bar-Noy and Dolev.

Only the holder of a lock may write a cell. Each new holder first stores its fencing token on the servers, and reads the
cell. A server that has a newer holder's token refuses the reader's copy. That holder may have read different content,
and will base its own writes on what it read.

The functions here do no I/O. They are generators that yield requests, as the module `rounds` describes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Any

from ...errors import Unavailable
from ...model import NEVER_S, CellSnapshot
from . import cell_scripts as scripts
from . import cells
from .rounds import (
    Operation,
    QuorumRound,
    Replies,
    count_acks,
    count_missing,
    everywhere,
    majority,
    majority_error,
    parts,
)

SETTLE_S = 0.15
"""The timeout, in seconds, for the second attempt to read a replicated value.

The first attempt fails if the Redis servers return different values, and the reader cannot bring them into agreement.
The second attempt also waits for slow servers. With their replies, one value may have a majority.
"""


def read(size: int, keys: bytes, wanted: Sequence[str] | None, with_value: bool = True) -> Operation[CellSnapshot]:
    """Read a replicated record from a majority of the Redis servers. ``size`` is the number of servers.

    A record consists of a value and a dictionary, and ``keys`` says where Redis stores them. ``with_value`` says
    whether to read the value. ``wanted`` lists the dictionary keys to read, or is None for all.
    """
    args = [b"all"] if wanted is None else [b"keys", *(key.encode() for key in wanted)]
    body = cells.call_of(scripts.READ, keys, [b"1" if with_value else b"0", *args])

    def agreed(replies: Replies) -> list[int]:
        """Return the indexes of a majority of servers whose ``replies`` report the same version of a stored value.
        Return an empty list if there is no such majority.
        """
        counts = Counter(map(_age_key, _known(replies).values()))
        for stamp, count in counts.items():
            if count >= majority(size):
                return [node for node, reply in _known(replies).items() if _age_key(reply) == stamp]
        return []

    for patient in (False, True):

        def enough(replies: Replies, patient: bool = patient) -> bool:
            if b"U" in replies or None not in replies:
                return True
            return bool(agreed(replies)) if patient else len(_known(replies)) >= majority(size)

        replies = yield QuorumRound(everywhere(size, body), enough, SETTLE_S if patient else NEVER_S)
        cells.check(replies, "read")
        known = _known(replies)
        if len(known) < majority(size):
            raise majority_error("read", replies)
        fenced = max(known.values(), key=lambda reply: int(reply[6]))
        if has := agreed(replies):
            return _snapshot(known[has[0]], fenced)
        newest = max(known.values(), key=_age_key)
        has = [node for node, reply in known.items() if _age_key(reply) == _age_key(newest)]
        if newest[5] or (yield from _write_back(size, keys, has, cells.stamp_of(newest[1:5]))):
            return _snapshot(newest, fenced)
    raise Unavailable(
        "cannot read the value right now: the Redis servers have different versions of it, and a new lock "
        "holder has not finished synchronizing them; try again"
    )


def _known(replies: Replies) -> dict[int, Sequence[Any]]:
    return {node: parts(reply) for node, reply in enumerate(replies) if parts(reply)[:1] == [1]}


def _age_key(reply: Sequence[Any]) -> tuple[int, int, int, int, bytes]:
    at, within, version, op = cells.stamp_of(reply[1:5])
    # `reply[5]` is 1 if this Redis server reports the value as deleted, else 0. When sorting the servers' replies, a
    # deletion thus wins a tie between equal versions.
    return at, within, version, reply[5], op


def _snapshot(reply: Sequence[Any], fenced: Sequence[Any]) -> CellSnapshot:
    """Combine Redis servers' replies into a snapshot of a replicated value.

    The data and its version come from ``reply``. The fencing token comes from ``fenced``, the
    reply with the highest token.
    """
    if reply[5] or reply[3] == b"0":
        return CellSnapshot()
    pairs = zip(reply[9][::2], reply[9][1::2], strict=True)
    entries = {key.decode(): data for key, data in pairs}
    return CellSnapshot(reply[8], int(reply[3]), int(fenced[6]), fenced[7].decode(), entries)


def _write_back(size: int, keys: bytes, has: Sequence[int], stamp: cells.Stamp) -> Operation[bool]:
    """Do read repair: copy one version of a replicated value to the Redis servers that lack it. Return whether a
    majority has it afterwards.

    - ``size``: the number of servers.
    - ``keys``: where Redis stores the value.
    - ``has``: the servers that already have the version.
    - ``stamp``: the version to copy.
    """
    content = yield from cells.content_of(size, keys, has, stamp)
    if content is None:
        return False
    at, within, version, _ = stamp
    args = [*cells.fence_of(content.fence), b"%d" % at, b"%d" % within, b"%d" % version, *content.body(op=True)]
    body = cells.call_of(scripts.WRITE_BACK, keys, args)
    others = [node for node in range(size) if node not in has]

    def enough(replies: Replies) -> bool:
        took = len(has) + count_acks(replies)
        return took >= majority(size) or took + count_missing(replies) < majority(size)

    replies = yield QuorumRound(dict.fromkeys(others, body), enough)
    return len(has) + count_acks(replies) >= majority(size)
