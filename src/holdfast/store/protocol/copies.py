"""Imports values into a replicated store, for example from an export file, while clients keep using the store. No I/O.

An imported value must not overwrite a client's write, even a concurrent one. Two concurrent writes can get the same
version number except for its last part, the writer ID. The higher ID then wins. Imports always use lower IDs than
clients, so the client wins. A low ID also marks the value as imported, so a later import may replace it.

Each import picks its low ID at random. A fixed ID would be unsafe, because an import may not see a value left by
an earlier, interrupted import. Two different values could then get the same version. Reads and replica repair
would take them for equal.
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
    """Import values into the store, for example from an export file, and return the outcome for each.

    Each of the ``copies`` is a key, a value, and an expiry time in milliseconds. Keys that the store's clients
    have written or deleted are skipped, unless ``rules`` allows replacing them. ``run`` sends the requests and
    keeps track of the deadline.
    """
    # A value of None in `copies` asks to delete the key. The key is deleted only if its current value was imported too.
    # A value that a client wrote is never deleted.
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
