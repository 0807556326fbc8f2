"""Reading a cell that a majority of the nodes keeps. No I/O, see `rounds`.

If a majority has the same content, it is the last successful put, and is returned. A minority may have newer content
from a put that was not confirmed. If there is no such majority, the read first copies the newest content to one (the
write-back of Attiya, Bar-Noy and Dolev), so that no later read returns an older one. A node whose fence was raised by a
later opening refuses the copy, since that opening may have chosen other content.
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
"""How long a read waits for all nodes if a majority did not have the same content, and copying the newest one
failed."""


def read(size: int, keys: bytes, wanted: Sequence[str] | None, with_value: bool = True) -> Operation[CellSnapshot]:
    """Read a cell, which is a stored value plus a dictionary of entries, from a majority of the ``size``
    Redis servers that keep it.

    ``keys`` holds the cell's Redis keys, already encoded. With ``with_value=False``, only the entries are read.
    """
    # `wanted` has the keys of the entries to read; None means all.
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
    raise Unavailable("the cell could not be read, because it is being opened by another client for writing; try again")


def _known(replies: Replies) -> dict[int, Sequence[Any]]:
    return {node: parts(reply) for node, reply in enumerate(replies) if parts(reply)[:1] == [1]}


def _age_key(reply: Sequence[Any]) -> tuple[int, int, int, int, bytes]:
    at, within, version, op = cells.stamp_of(reply[1:5])
    # reply[5] is 1 if the value was deleted, else 0. So of two replies with the same version, the
    # deletion sorts as the newer one.
    return at, within, version, reply[5], op


def _snapshot(reply: Sequence[Any], fenced: Sequence[Any]) -> CellSnapshot:
    """Build a `CellSnapshot` (a stored value with its version and entries) from a Redis server's ``reply`` to a read.

    The fencing token is taken from ``fenced``, the reply of the server that reported the highest one.
    """
    if reply[5] or reply[3] == b"0":
        return CellSnapshot()
    pairs = zip(reply[9][::2], reply[9][1::2], strict=True)
    entries = {key.decode(): data for key, data in pairs}
    return CellSnapshot(reply[8], int(reply[3]), int(fenced[6]), fenced[7].decode(), entries)


def _write_back(size: int, keys: bytes, has: Sequence[int], stamp: cells.Stamp) -> Operation[bool]:
    """Copy the newest content of a cell (a replicated value) to more nodes during a quorum read, so that a majority of
    the ``size`` nodes has it.

    ``has`` lists the nodes that already have this content, ``stamp`` is its version stamp, and ``keys``
    are the cell's Redis keys. Return whether a majority of the nodes has the content afterwards.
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
