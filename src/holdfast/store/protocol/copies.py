"""The logic for importing values into a replicated store, for example from an export file, while clients keep using the
store. It only generates the requests, and the caller sends them.

An imported value must not overwrite a client's write, even a concurrent one. So its counter lies in the past. Ties
are broken by a number in each write's version, the *writer ID*. The higher ID wins. Imports always use lower IDs than
clients, so the client wins.

A low ID also shows that a value was imported. A later import may replace such a value.

Each import picks its ID at random, so that two imports do not give different values the same version. With a fixed ID,
that could happen when an import overlooks what an interrupted import left behind. Reads and repairs compare only
versions, so they would never notice that the values differ.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from ..data.record import NONE, Record, RecordKey, WriteStamp, copy_writer, highest_stamp, newest_of
from ..data.requests import Operation
from .polling import OperationRun

WRITTEN, SAME, KEPT = "written", "same", "kept"
"""The possible outcomes of importing one key:

- `WRITTEN`: the imported value was stored.
- `SAME`: the store already had that value.
- `KEPT`: the key was left alone, for example because a client had written or deleted it.
"""

SAME_EXPIRY_MS = 2000
"""How many milliseconds an imported key's expiry time may differ from the stored one and still count as unchanged. A
Redis server that keys are imported from reports only their remaining TTL, so the computed expiry time is never exact.
"""


class CopyRules(NamedTuple):
    """The options for importing values into a store, which say what existing data the import may overwrite."""

    replace: bool = False
    """Whether the import may overwrite values that applications have written to the store."""
    revive: bool = False
    """Whether the import may bring back keys that have been deleted from the store, or have expired there."""
    dry: bool = False
    """Whether this is a dry run. The import then writes nothing, and only reports what it would do with each key."""


def copy_in(
    run: OperationRun, copies: Sequence[tuple[RecordKey, bytes | None, int]], rules: CopyRules
) -> Operation[list[str]]:
    """Import ``(key, value, expires_ms)`` tuples into the store, for example from a backup. Return an outcome
    for each, such as `WRITTEN`.

    Keys that an application has written or deleted are skipped, unless ``rules`` allows overwriting them. A value of
    None deletes a previously imported key.
    """
    found = yield from run.read([key for key, _, _ in copies])
    now_ms, writer = run.context.wall_ms(), copy_writer(run.context.random())
    outcomes: list[str] = []
    sent: list[int] = []
    records: list[tuple[RecordKey, Record]] = []
    for index, ((key, value, expires_ms), present) in enumerate(zip(copies, found, strict=True)):
        newest = newest_of(present.values())
        outcomes.append(_decide(newest, value, expires_ms, rules, now_ms))
        if outcomes[-1] == WRITTEN:
            highest = highest_stamp(present.values())
            sent.append(index)
            stamp = WriteStamp(highest.token, run.context.yielding_counter(highest), writer)
            records.append((key, Record(stamp, value, now_ms if value is None else expires_ms)))
        elif any(record.stamp != newest.stamp for record in present.values()):
            # The replicas have different versions of this key, perhaps because a write was interrupted. Repair them by
            # writing the newest version back.
            sent.append(index)
            records.append((key, newest))
    if records and not rules.dry:
        for index, votes in zip(sent, (yield from run.write(records)), strict=True):
            if outcomes[index] == WRITTEN and (votes.overtaken or not votes.won):
                # Someone else wrote this key while it was being imported. Report that the store
                # kept the other writer's value.
                outcomes[index] = KEPT
    return outcomes


def _decide(newest: Record, value: bytes | None, expires_ms: int, rules: CopyRules, now_ms: int) -> str:
    """Decide whether a bulk import should write ``value`` over ``newest``, the key's current record.

    Return `WRITTEN` for yes, or `SAME` if the value is already there. Return `KEPT` if the import options ``rules``
    protect the current record. By default, an import overwrites only what earlier imports wrote.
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
