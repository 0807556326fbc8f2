"""Values that are copied into a store from elsewhere, such as an export, while clients use it. No I/O.

A copy must not replace what a client of the store has written, not even at the same moment. So its stamp has a lower
writer than those of clients: of two writes with the same counter, that of the client wins. The stamp also shows that
the value is a copy, so that a later copy of the same key may replace it.

The writer is random nevertheless. An import may not see the write of an interrupted one, and two values with the same
stamp would look equal to reads and to the repair.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from ..data.record import NONE, Record, RecordKey, WriteStamp, copy_writer, highest_stamp
from ..data.requests import Operation
from .polling import OperationRun

WRITTEN, SAME, KEPT = "written", "same", "kept"
"""What became of a copy: it was written; the store had the same value; or it kept another value, or a deletion."""

SAME_EXPIRY_MS = 2000
"""How much two lifetimes may differ and still count as the same, since another server tells only what is left."""


class CopyRules(NamedTuple):
    """The options for importing values into a store, which say what existing data the import may overwrite."""

    replace: bool = False
    """Whether it replaces values that clients have written."""
    revive: bool = False
    """Whether it replaces deletions by clients, and values that have expired."""
    dry: bool = False
    """Whether nothing is written at all. The outcomes are those that a real copy would have now."""


def copy_in(
    run: OperationRun, copies: Sequence[tuple[RecordKey, bytes | None, int]], rules: CopyRules
) -> Operation[list[str]]:
    """Write imported values into the store, and return the outcome for each. Keys that the store's clients have written
    or deleted are skipped, unless ``rules`` allows replacing them.

    Each of the ``copies`` is a key, a value, and an expiry time in milliseconds.
    """
    # A value of None in `copies` means that the key is to be deleted. That happens only if its current value came from
    # an earlier import, not from a client.
    found = yield from run.read([key for key, _, _ in copies])
    now_ms, writer = run.context.wall_ms(), copy_writer(run.context.random())
    outcomes: list[str] = []
    sent: list[int] = []
    records: list[tuple[RecordKey, Record]] = []
    for index, ((key, value, expires_ms), present) in enumerate(zip(copies, found, strict=True)):
        newest = max(present.values(), key=lambda record: record.stamp)
        outcomes.append(_decide(newest, value, expires_ms, rules, now_ms))
        if outcomes[-1] == WRITTEN:
            highest = highest_stamp(present.values())
            sent.append(index)
            stamp = WriteStamp(highest.token, highest.counter + 1, writer)
            records.append((key, Record(stamp, value, now_ms if value is None else expires_ms)))
        elif any(record.stamp != newest.stamp for record in present.values()):
            # The replicas have different versions of this key, perhaps because a write was interrupted. Repair them by
            # writing the newest version back.
            sent.append(index)
            records.append((key, newest))
    if records and not rules.dry:
        for index, votes in zip(sent, (yield from run.write(records)), strict=True):
            if outcomes[index] == WRITTEN and (votes.overtaken or not votes.won):
                # A client or another import wrote this key in the meantime. Report that its value was kept, and that
                # the imported value was not written.
                outcomes[index] = KEPT
    return outcomes


def _decide(newest: Record, value: bytes | None, expires_ms: int, rules: CopyRules, now_ms: int) -> str:
    """Decide whether an imported ``value`` replaces ``newest``, the store's current record of the same key.

    Return `WRITTEN` if it does, `SAME` if the store already has that value, and `KEPT` if the
    current record takes precedence.
    """
    present = newest.value_at(now_ms)
    if value is None:
        return SAME if present is None else WRITTEN if newest.stamp.is_copy else KEPT
    as_long = bool(expires_ms) == bool(newest.expires_ms) and abs(expires_ms - newest.expires_ms) <= SAME_EXPIRY_MS
    if present == value and as_long:
        return SAME
    if newest.stamp == NONE or newest.stamp.is_copy or rules.replace or (rules.revive and present is None):
        return WRITTEN
    return KEPT
