"""Values that are copied into a store from elsewhere, such as an export, while clients use it. No I/O.

A copy must not replace what a client of the store has written, not even at the same moment. So its stamp has the lowest
writer, `COPIED`, which no other write has: of two writes with the same counter, that of the client wins. The stamp also
shows that the value is a copy, so that a later copy of the same key may replace it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from ..data.record import NONE, Record, RecordKey, WriteStamp, highest_stamp
from ..data.requests import Operation
from .polling import OperationRun

COPIED = 0
"""The writer in the stamp of a copy. Other writes have higher ones."""

WRITTEN, SAME, KEPT = "written", "same", "kept"
"""What became of a copy: it was written; the store had the same value; or it kept another value, or a deletion."""

SAME_EXPIRY_MS = 2000
"""How much two lifetimes may differ and still count as the same, since another server tells only what is left."""


class CopyRules(NamedTuple):
    """Which values of the store may be replaced by imported ones."""

    replace: bool = False
    """Whether it replaces values that clients have written."""
    revive: bool = False
    """Whether it replaces deletions by clients, and values that have expired."""
    dry: bool = False
    """Whether nothing is written at all. The outcomes are those that a real copy would have now."""


def copy_in(
    run: OperationRun, copies: Sequence[tuple[RecordKey, bytes | None, int]], rules: CopyRules
) -> Operation[list[str]]:
    """Write imported values into the store, unless clients have changed the keys."""
    # A value of None deletes an earlier copy, unless a client has changed it.
    found = yield from run.read([key for key, _, _ in copies])
    now_ms = run.context.wall_ms()
    outcomes: list[str] = []
    sent: list[int] = []
    records: list[tuple[RecordKey, Record]] = []
    for index, ((key, value, expires_ms), present) in enumerate(zip(copies, found, strict=True)):
        newest = max(present.values(), key=lambda record: record.stamp)
        outcomes.append(_decide(newest, value, expires_ms, rules, now_ms))
        if outcomes[-1] == WRITTEN:
            highest = highest_stamp(present.values())
            sent.append(index)
            stamp = WriteStamp(highest.token, highest.counter + 1, COPIED)
            records.append((key, Record(stamp, value, now_ms if value is None else expires_ms)))
        elif any(record.stamp != newest.stamp for record in present.values()):
            # An interrupted write may have reached only this node, so complete it as a read does.
            sent.append(index)
            records.append((key, newest))
    if records and not rules.dry:
        for index, votes in zip(sent, (yield from run.write(records)), strict=True):
            if outcomes[index] == WRITTEN and (votes.overtaken or not votes.won):
                outcomes[index] = KEPT  # a client has written the key meanwhile
    return outcomes


def _decide(newest: Record, value: bytes | None, expires_ms: int, rules: CopyRules, now_ms: int) -> str:
    """Decide whether an imported value replaces the present value of its key."""
    present = newest.value_at(now_ms)
    if value is None:
        return SAME if present is None else WRITTEN if newest.stamp.writer == COPIED else KEPT
    as_long = bool(expires_ms) == bool(newest.expires_ms) and abs(expires_ms - newest.expires_ms) <= SAME_EXPIRY_MS
    if present == value and as_long:
        return SAME
    if newest.stamp == NONE or newest.stamp.writer == COPIED or rules.replace or (rules.revive and present is None):
        return WRITTEN
    return KEPT
