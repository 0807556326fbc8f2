"""Reads and writes "cells" in etcd. A cell is a stored value that only a lock's holder may write.

A cell can also have extra key-value entries. Its etcd keys start with the namespace's prefix and ``k/CELL/``, where
CELL is its name. They end in:

    f        the header: format number, writer's fencing token, version, and the id and result of the last write
    v        the value, if there is one
    e/KEY    the extra entry called KEY

Every write replaces the header, and succeeds only if the header is unchanged since it was read.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any, NamedTuple
from urllib.parse import unquote

from ...contract import LAYOUT
from ...errors import Misuse, OutcomeUnknown, other_layout
from ...model import CellReply, CellSnapshot, Change, Fence
from .queue import quoted
from .replies import KeyValue, RangeResponse, checked
from .requests import KeyRange, after, changed_at, delete, get, nested, put, txn, under
from .state import TRIES, LinkState, Operation

GROUP = 60
"""The maximum number of operations in one nested etcd transaction.

etcd allows 128 for the outer and an inner transaction together. So 60 nested transactions with 60
operations each still fit.
"""

MAX_CHANGES = GROUP * GROUP
ENTRIES_AT_ONCE = 2000


class CellHeader(NamedTuple):
    """The metadata that etcd stores for a lock-protected value.

    It contains the current writer's fencing token, the value's version, and the id and result of the last write.
    """

    fence: Fence
    version: int
    op_id: str
    # The result of the last write, with one digit for each key that it tried to set or delete: "1" if that
    # had an effect, "0" if not.
    applied: str
    # The etcd revision at which this record was last written, or 0 if it is not in etcd yet.
    revision: int

    def pack(self) -> bytes:
        """Serialize this metadata of a stored value, such as its version and its writer's
        fencing token, to JSON for etcd.
        """
        return json.dumps([LAYOUT, *self.fence, self.version, self.op_id, self.applied]).encode()

    @property
    def reply(self) -> CellReply:
        """Rebuild the result of the last successful write to a value in etcd, from the metadata that the write saved.

        If that write is retried, its caller gets this same result again.
        """
        applied = tuple(flag == "1" for flag in self.applied)
        return CellReply(True, self.version, self.fence.token, None, applied, False, self.fence.turnstile)


class CellOperations:
    """Reads and writes cells (stored values) in etcd."""

    # Most methods are generators: they yield requests to etcd, and are sent the replies.

    def __init__(self, state: LinkState) -> None:
        self.state = state

    def open(self, cell: str, fence: Fence) -> Operation[CellReply]:
        """Make the caller the only permitted writer of the stored value named ``cell``, and return a reply that
        contains the current value.

        The cell is created if it is missing. ``fence`` carries the fencing token of the caller's lease. From now on,
        writes by clients that opened the cell earlier are refused.
        """
        base = self._base(cell)
        for _ in range(TRIES):
            responses, _ = yield from _read([_get(base + b"f"), _get(base + b"v")])
            header = _header(responses[0])
            if header is None:
                header = CellHeader(fence, 1, "", "", 0)
                if (yield from _write(base, header, [])):
                    return CellReply(True, 1, fence.token, turnstile=fence.turnstile)
                continue
            stored = header.fence
            if stored.turnstile != fence.turnstile:
                return CellReply(False, header.version, stored.token, foreign=True, turnstile=stored.turnstile)
            newer = fence.token > stored.token or (
                fence.token == stored.token and fence.claim == stored.claim and fence.opening > stored.opening
            )
            if newer:
                header = CellHeader(fence, header.version + 1, "", "", header.revision)
                if not (yield from _write(base, header, [])):
                    continue
            accepted = newer or fence == stored
            value = _value(responses[1])
            return CellReply(accepted, header.version, header.fence.token, value, (), False, fence.turnstile)
        raise _changed_too_often(cell)

    def put(
        self, cell: str, fence: Fence, version: int, op_id: str, value: bytes | None, changes: Sequence[Change]
    ) -> Operation[CellReply]:
        """Write to the stored record named ``cell``, by compare-and-swap.

        The write is refused unless the fencing token in ``fence`` and the ``version`` both match the stored ones. A
        retry with the same ``op_id`` is not executed again.

        ``value`` replaces the record's main value, unless it is None. ``changes`` sets or deletes keys in a dictionary
        that is stored with the value.
        """
        base = self._base(cell)
        paths = {change.key: _entry(base, change.key) for change in changes}
        conditional = list({change.key: None for change in changes if change.create or change.value is None})
        for _ in range(TRIES):
            reads = [_get(paths[key], keys_only=True) for key in conditional]
            responses, _ = yield from _read([_get(base + b"f"), *reads])
            header = _header(responses[0])
            if header is not None and header.fence == fence and header.op_id == op_id:
                return header.reply
            if header is None:
                return CellReply(False)
            if header.fence != fence or header.version != version:
                return CellReply(False, header.version, header.fence.token, turnstile=header.fence.turnstile)
            existing = {key: bool(found.kvs) for key, found in zip(conditional, responses[1:], strict=True)}
            operations, applied = _change_entries(changes, paths, existing)
            if value is not None:
                operations.append(put(base + b"v", value))
            header = CellHeader(fence, version + 1, op_id, applied, header.revision)
            if (yield from _write(base, header, operations)):
                return header.reply
        raise _changed_too_often(cell)

    def read(self, cell: str, keys: Sequence[str] | None, with_value: bool) -> Operation[CellSnapshot]:
        """Read ``cell``, a stored record that consists of a main value and extra key-value entries.

        ``keys`` selects the entries to read; None means all. The main value is read only if ``with_value`` is true.
        """
        base = self._base(cell)
        reads = [_get(_entry(base, key)) for key in dict.fromkeys(keys or ())]
        if keys is None:
            reads = [get(under(base + b"e/"), limit=ENTRIES_AT_ONCE)]
        responses, revision = yield from _read([_get(base + b"f"), _get(base + b"v", keys_only=not with_value), *reads])
        header = _header(responses[0])
        if header is None:
            return CellSnapshot()
        found = [kv for response in responses[2:] for kv in response.kvs]
        if keys is None and responses[2].more:
            found += yield from _read_rest(base, found[-1], revision)
        start = len(base) + 2
        entries = {unquote(kv.key[start:].decode()): kv.value for kv in found}
        value = _value(responses[1]) if with_value else None
        return CellSnapshot(value, header.version, header.fence.token, header.fence.claim, entries)

    def drop(self, cell: str) -> Operation[bool]:
        """Delete everything that etcd stores for the value named ``cell``. Return whether it existed."""
        (reply,) = yield [txn([], [delete(under(self._base(cell)))])]
        return bool(checked(reply).responses[0].keys)

    def _base(self, cell: str) -> bytes:
        return b"%bk/%b/" % (self.state.space, quoted(cell))


def _entry(base: bytes, key: str) -> bytes:
    return b"%be/%b" % (base, quoted(key))


def _get(key: bytes, keys_only: bool = False) -> bytes:
    return get(KeyRange(key), keys_only=keys_only)


def _change_entries(
    changes: Sequence[Change], paths: dict[str, bytes], existing: dict[str, bool]
) -> tuple[list[bytes], str]:
    """Build the etcd put and delete operations that carry out ``changes``, a list of updates to a stored dictionary.

    Also return a string with one digit per change: "1" if it has an effect, else "0". ``paths`` maps dictionary keys to
    etcd keys. ``existing`` says which keys exist, and is updated in place.
    """
    final: dict[str, bytes | None] = {}
    applied = ""
    for change in changes:
        exists = existing.get(change.key, False)
        applies = exists if change.value is None else not (change.create and exists)
        applied += "1" if applies else "0"
        if applies:
            existing[change.key] = change.value is not None
            final[change.key] = change.value
    operations = [
        delete(KeyRange(paths[key])) if value is None else put(paths[key], value) for key, value in final.items()
    ]
    return operations, applied


def _grouped(operations: list[bytes]) -> list[bytes]:
    """Split a long list of operations into nested transactions, because etcd limits the number of
    operations per transaction.
    """
    if len(operations) <= GROUP:
        return operations
    return [nested(operations[at : at + GROUP]) for at in range(0, len(operations), GROUP)]


def _read(operations: list[bytes]) -> Operation[tuple[list[RangeResponse], int]]:
    """Run several reads in one transaction. Return the responses and etcd's revision."""
    (reply,) = yield [txn([], _grouped(operations), reads=True)]
    responses: list[Any] = checked(reply).responses
    if len(operations) > GROUP:
        responses = [inner for outer in responses for inner in outer.responses]
    return responses, reply.revision


def _read_rest(base: bytes, last: KeyValue, revision: int) -> Operation[list[KeyValue]]:
    """Finish an etcd read that was cut off after the key-value pair ``last``. Return the remaining
    pairs, fetched page by page.

    The pairs belong to one stored record, whose etcd keys start with ``base``. ``revision`` is the etcd
    revision at which to read.
    """
    found: list[KeyValue] = []
    end = after(base + b"e/")
    while True:
        rest = KeyRange(last.key + b"\0", end)
        (page,), _ = yield from _read([get(rest, limit=ENTRIES_AT_ONCE, revision=revision)])
        found += page.kvs
        if not page.more:
            return found
        last = found[-1]


def _write(base: bytes, header: CellHeader, operations: list[bytes]) -> Operation[bool]:
    """Update a value and its metadata in one etcd transaction. Return False, and write nothing, if the metadata has
    changed since it was read at the etcd revision ``header.revision``.

    ``base`` is the prefix of the value's etcd keys. ``header`` is the metadata to save. ``operations`` are the etcd
    puts and deletes that update the data.
    """
    key = base + b"f"
    unchanged = changed_at(KeyRange(key), header.revision)
    (reply,) = yield [txn([unchanged], [put(key, header.pack()), *_grouped(operations)])]
    return bool(checked(reply).succeeded)


def _header(response: RangeResponse) -> CellHeader | None:
    for kv in response.kvs:
        layout, *rest = json.loads(kv.value)
        if layout != LAYOUT:
            raise other_layout("this cell", layout, LAYOUT)
        return CellHeader(Fence(*rest[:4]), rest[4], rest[5], rest[6], kv.changed)
    return None


def _value(response: RangeResponse) -> bytes | None:
    return response.kvs[0].value if response.kvs else None


def _changed_too_often(cell: str) -> Exception:
    return OutcomeUnknown(
        f"gave up updating the stored value {cell!r} after {TRIES} attempts, because other clients kept "
        "changing it: check its current content, then try again"
    )


def check_size(value: bytes | None, changes: Sequence[Change], max_bytes: int) -> None:
    """Raise `Misuse` if a write is too large for a single request to etcd."""
    size = len(value or b"") + sum(len(change.value or b"") + 4 * len(change.key) + 150 for change in changes)
    if size > max_bytes or len(changes) > MAX_CHANGES:
        raise Misuse(
            f"one put() call on etcd is limited to {max_bytes:,} bytes and {MAX_CHANGES:,} key-value entries, "
            f"but this one has {size:,} bytes and {len(changes):,} entries: write them in several puts"
        )
