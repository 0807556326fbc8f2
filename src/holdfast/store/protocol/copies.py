"""Imports values into a store that is in use. No I/O.

An imported value must not overwrite a client's write, even a concurrent one. So its counter lies in the past, and its
writer ID is below those of clients. The low ID also shows that the value was imported, so that a later import may
replace it.

Each import picks its ID at random. With a fixed one, an import that overlooks what an interrupted one left behind could
give another value the same stamp, and reads and repairs compare only stamps.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple, Protocol

from ...errors import OutcomeUnknown
from ..data.record import NONE, Record, RecordKey, WriteStamp, copy_writer, highest_stamp, newest_of
from ..data.requests import Operation
from ..data.sources import RESTORED, TAG_DIGITS, ImportTag, tag_of
from .operation_run import OperationRun

# The outcomes of importing a key.
WRITTEN = "written"
SAME = "same"  # the store had that value
KEPT = "kept"  # the key was left alone

PAST_MS = 900_000
"""How far in the past the counter of an imported value lies."""

TAG_SLACK_MS = 10_000
"""How much later a counter may be and still get a tag, since two imports estimate the nodes' time differently."""

SAME_EXPIRY_MS = 2000
"""By how much two expiry times may differ and count as the same. Redis reports only the remaining TTL."""


class CopySource(Protocol):
    """The server that an import reads, as the owner of imported values."""

    def record(self) -> Operation[ImportTag]:
        """Record the source on the nodes unless that is done, and return the tag for its values."""
        ...

    def claim(self, tag: ImportTag) -> Operation[bool]:
        """Record the source under this tag if the tag is free, and return whether it was."""
        ...

    def look_up(self, stamps: Iterable[WriteStamp]) -> Operation[None]:
        """Fetch what `owns` and `may_delete` need to know about these stamps."""
        ...

    def replaced(self, key: bytes, stamp: WriteStamp) -> None:
        """Note that the imported value with this stamp gives way to a different one."""
        ...

    def owns(self, stamp: WriteStamp) -> bool: ...

    def may_delete(self, stamp: WriteStamp) -> bool: ...


class CopyRules(NamedTuple):
    """What an import may overwrite."""

    replace: bool = False
    """Values that applications have written."""
    revive: bool = False
    """Keys that were deleted in the store, or have expired there."""
    dry: bool = False
    """Nothing: the import only reports what it would do."""
    source: CopySource | None = None
    """The server that the values come from. None stands for a file or a program."""


def copy_in(
    run: OperationRun, copies: Sequence[tuple[RecordKey, bytes | None, int]], rules: CopyRules
) -> Operation[list[str]]:
    """Import ``(key, value, expires_ms)`` tuples, and return their outcomes. None deletes an imported value."""
    found = yield from run.read([key for key, _, _ in copies], precedes_write=True)
    now_ms = run.context.wall_ms()
    tag = ImportTag(RESTORED, copy_writer(run.context.random()))
    source = rules.source
    if source is not None:
        yield from source.look_up(record.stamp for present in found for record in present.values())
    outcomes: list[str] = []
    sent: list[int] = []
    records: list[tuple[RecordKey, Record]] = []
    for index, ((key, value, expires_ms), present) in enumerate(zip(copies, found, strict=True)):
        newest = newest_of(present.values())
        outcomes.append(_decide(newest, value, expires_ms, rules, now_ms))
        # A key may have moved here from another shard, whose import would delete it if it kept that shard's tag.
        is_same_copy = outcomes[-1] == SAME and value is not None and newest.stamp.is_copy
        changes_source = is_same_copy and source is not None and not source.owns(newest.stamp)
        is_other_value = value is not None and newest.value_at(now_ms) not in (None, value)
        if source is not None and is_other_value and newest.stamp.is_copy:
            source.replaced(key.key, newest.stamp)
        if outcomes[-1] == WRITTEN or changes_source:
            if source is not None and not rules.dry:
                tag = yield from source.record()
            sent.append(index)
            stamp = _stamp_above(highest_stamp(present.values()), tag, now_ms, replace=rules.replace)
            if source is not None and not rules.dry and tag_of(stamp) != tag:
                yield from source.claim(tag_of(stamp))
            records.append((key, Record(stamp, value, now_ms if value is None else expires_ms)))
        elif any(record.stamp != newest.stamp for record in present.values()):
            # The replicas differ, so the newest record is written back.
            sent.append(index)
            records.append((key, newest))
    if records and not rules.dry:
        counts = yield from run.write(records)
        for index, (_, record), votes in zip(sent, records, counts, strict=True):
            if not votes.won and votes.highest == record.stamp:  # no later write is in its way, but a floor
                raise OutcomeUnknown("the import of some keys took so long that the nodes no longer accept it")
            if outcomes[index] == WRITTEN and (votes.overtaken or not votes.won):
                # Another client wrote the key meanwhile.
                outcomes[index] = KEPT
    return outcomes


def _stamp_above(highest: WriteStamp, tag: ImportTag, now_ms: int, *, replace: bool) -> WriteStamp:
    counter = max(highest.counter + 1, (now_ms - PAST_MS) * 1000)
    # After a recent write, a client with a slow clock takes the very next counter, and must win. Then the digits of
    # the tag are left out, since they would raise the counter above that client's.
    is_past = counter < (now_ms - PAST_MS + TAG_SLACK_MS) * 1000
    if is_past or replace:
        counter += (tag.digits - counter) % TAG_DIGITS
    return WriteStamp(highest.token, counter, tag.writer)


def _decide(newest: Record, value: bytes | None, expires_ms: int, rules: CopyRules, now_ms: int) -> str:
    """Return the outcome of importing ``value`` over ``newest``. By default, only imported values are overwritten."""
    present = newest.value_at(now_ms)
    if value is None and present is None:
        return SAME
    if value is None:
        is_allowed = rules.source is None or rules.source.may_delete(newest.stamp)
        return WRITTEN if newest.stamp.is_copy and is_allowed else KEPT
    has_same_expiry = (
        bool(expires_ms) == bool(newest.expires_ms) and abs(expires_ms - newest.expires_ms) <= SAME_EXPIRY_MS
    )
    if present == value and has_same_expiry:
        return SAME
    if newest.stamp == NONE or newest.stamp.is_copy or rules.replace or (rules.revive and present is None):
        return WRITTEN
    return KEPT
