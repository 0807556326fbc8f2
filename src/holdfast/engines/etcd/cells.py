"""Cells in etcd.

The keys of a cell start with the namespace's prefix and ``k/CELL/``, and end in:

- ``f``: the header, with the layout, the fence, the version, and the id and result of the last put
- ``v``: the value, if there is one
- ``e/KEY``: an entry

Every write replaces the header, and succeeds only if the header is unchanged since it was read.
"""

import json
from collections.abc import Sequence
from typing import Any
from urllib.parse import unquote

from ...contract import LAYOUT
from ...errors import Misuse, OutcomeUnknown, other_layout
from ...model import CellNames, CellReply, CellSnapshot, Change, Fence
from ..common import cell_change
from ..common.batches import by_size
from ..common.cell_change import CellHead, PutArguments
from .queue import quoted
from .replies import KeyValue, RangeResponse, checked
from .requests import KeyRange, after, changed_at, delete, get, nested, put, txn, under
from .state import TRIES, LinkState, Operation

GROUP = 60
"""The maximum number of actions in one nested etcd transaction.

etcd allows 128 for the outer and an inner transaction together. So 60 nested transactions with 60
actions each still fit.
"""

MAX_CHANGES = GROUP * GROUP
ENTRIES_AT_ONCE = 2000
KEY_BYTES_AT_ONCE = 1_000_000
"""The maximum size of the keys that one request reads. etcd accepts requests of up to 1.5 MB."""


class CellOperations:
    """The operations on cells."""

    def __init__(self, state: LinkState) -> None:
        self.state = state

    def open(self, cell: str, fence: Fence) -> Operation[CellReply]:
        base = self._base(cell)
        for _ in range(TRIES):
            responses, _ = yield from _read([_get(base + b"f"), _get(base + b"v")])
            stored = _head(responses[0], responses[1].kvs)
            reply, head = cell_change.open_cell(stored, fence)
            if head is stored or (yield from _write(base, responses[0], head, [])):
                return reply
        raise _changed_too_often(cell)

    def put(self, cell: str, write: PutArguments) -> Operation[CellReply]:
        base = self._base(cell)
        asked = cell_change.keys_to_look_up(write.changes)
        reads = [_get(base + b"f"), *(_get(_entry(base, key), keys_only=True) for key in asked)]
        for _ in range(TRIES):
            (header, *entries), _ = yield from _read(reads)
            existing = {key for key, found in zip(asked, entries, strict=True) if found.kvs}
            done = cell_change.put(_head(header), existing, write)
            if done.head is None:
                return done.reply
            actions = [_set(_entry(base, key), entry) for key, entry in done.entries.items()]
            if write.value is not None:
                actions.append(put(base + b"v", write.value))
            if (yield from _write(base, header, done.head, actions)):
                return done.reply
        raise _changed_too_often(cell)

    def read(self, cell: str, keys: Sequence[str] | None, with_value: bool) -> Operation[CellSnapshot]:
        base = self._base(cell)
        paths = (_entry(base, key) for key in dict.fromkeys(keys or ()))
        batches = by_size(paths, len, ENTRIES_AT_ONCE, KEY_BYTES_AT_ONCE) or [[]]
        reads = [get(under(base + b"e/"), limit=ENTRIES_AT_ONCE)] if keys is None else map(_get, batches[0])
        responses, revision = yield from _read([_get(base + b"f"), _get(base + b"v", keys_only=not with_value), *reads])
        head = _head(responses[0], responses[1].kvs)
        if head is None:
            return CellSnapshot()
        # The further requests read at the revision of the first, so that all parts fit together.
        for batch in batches[1:]:
            more, _ = yield from _read([get(KeyRange(path), revision=revision) for path in batch])
            responses += more
        while keys is None and responses[-1].more:
            rest = KeyRange(responses[-1].kvs[-1].key + b"\0", after(base + b"e/"))
            more, _ = yield from _read([get(rest, limit=ENTRIES_AT_ONCE, revision=revision)])
            responses += more
        start = len(base + b"e/")
        entries = {unquote(kv.key[start:].decode()): kv.value for response in responses[2:] for kv in response.kvs}
        return cell_change.read(head, entries, None, with_value)

    def drop(self, cell: str) -> Operation[bool]:
        (reply,) = yield [txn([], [delete(under(self._base(cell)))])]
        return bool(checked(reply).responses[0])

    def names(self, prefixes: Sequence[str]) -> Operation[CellNames]:
        base = b"%bk/" % self.state.space
        actions = [get(under(base + quoted(prefix)), keys_only=True) for prefix in prefixes]
        (reply,) = yield [txn([], actions, reads=True)]
        keys = (kv.key.removeprefix(base) for response in checked(reply).responses for kv in response.kvs)
        return CellNames(tuple({unquote(key.decode().partition("/")[0]) for key in keys}))

    def _base(self, cell: str) -> bytes:
        return b"%bk/%b/" % (self.state.space, quoted(cell))


def _entry(base: bytes, key: str) -> bytes:
    return b"%be/%b" % (base, quoted(key))


def _get(key: bytes, keys_only: bool = False) -> bytes:
    return get(KeyRange(key), keys_only=keys_only)


def _set(key: bytes, value: bytes | None) -> bytes:
    return delete(KeyRange(key)) if value is None else put(key, value)


def _grouped(actions: list[bytes]) -> list[bytes]:
    """Nest a long list of actions, because etcd limits the actions per transaction."""
    if len(actions) <= GROUP:
        return actions
    return [nested(actions[at : at + GROUP]) for at in range(0, len(actions), GROUP)]


def _read(actions: list[bytes]) -> Operation[tuple[list[RangeResponse], int]]:
    """Run several reads in one transaction. Return the responses and etcd's revision."""
    (reply,) = yield [txn([], _grouped(actions), reads=True)]
    responses: list[Any] = checked(reply).responses
    if len(actions) > GROUP:
        responses = [inner for outer in responses for inner in outer.responses]
    return responses, reply.revision


def _write(base: bytes, header: RangeResponse, head: CellHead, actions: list[bytes]) -> Operation[bool]:
    """Store ``head`` as the cell's header and run ``actions``, in one transaction.

    Return False, and write nothing, if the stored header is no longer the one that was read as ``header``.
    """
    key = base + b"f"
    unchanged = changed_at(KeyRange(key), header.kvs[0].changed if header.kvs else 0)
    packed = json.dumps([LAYOUT, *head.fence, head.version, *head.stored_put()]).encode()
    (reply,) = yield [txn([unchanged], [put(key, packed), *_grouped(actions)])]
    return bool(checked(reply).succeeded)


def _head(header: RangeResponse, values: Sequence[KeyValue] = ()) -> CellHead | None:
    for kv in header.kvs:
        layout, *rest = json.loads(kv.value)
        if layout != LAYOUT:
            raise other_layout("this cell", layout, LAYOUT)
        fence = Fence(*rest[:4])
        version, op_id, applied = rest[4:7]
        return CellHead.from_stored(fence, version, op_id, applied, values[0].value if values else None)
    return None


def _changed_too_often(cell: str) -> Exception:
    return OutcomeUnknown(
        f"gave up updating the cell {cell!r} after {TRIES} attempts, because other clients kept "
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
