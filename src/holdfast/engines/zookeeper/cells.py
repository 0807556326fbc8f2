"""Cells in ZooKeeper.

A cell is a znode that contains a header: the layout, the fence, the version, and the id and result of the last put. The
value and each entry are child znodes. Every write is one transaction, which succeeds only if the header is unchanged
since it was read.
"""

import json
from collections.abc import Sequence
from itertools import chain
from typing import Any

from ...contract import LAYOUT
from ...errors import Unavailable, other_layout
from ...model import CellNames, CellReply, CellSnapshot, Change, Fence
from ..common import cell_change
from ..common.batches import by_size
from ..common.cell_change import CellHead, PutArguments
from .errors import too_large
from .pieces import Piece, read_in_pieces
from .queue import node_name, unquote
from .requests import (
    BadVersionError,
    Create,
    Create2,
    Delete,
    Exists,
    GetChildren,
    GetData,
    NodeExistsError,
    NoNodeError,
    NotEmptyError,
    SetData,
    Transaction,
)
from .state import Operation, SessionState

TRIES = 16
"""The maximum number of attempts for a read or write that keeps conflicting with other clients' writes."""

DELETED_AT_ONCE = 1000
DELETION_BYTES = 17
"""The size of one deletion in a transaction, without its path."""

VALUE = "v"
ENTRY = "e!"

CHANGE_BYTES = 150
"""The estimated overhead of one change in a request, without its path, key and value."""


_CHANGED_MEANWHILE = (BadVersionError, NoNodeError, NodeExistsError, NotEmptyError)


class CellOperations:
    """The operations on cells."""

    def __init__(self, state: SessionState) -> None:
        self.state = state
        self._writes = 0  # how many puts and opens this session has sent, to any cell

    def open(self, cell: str, fence: Fence) -> Operation[CellReply]:
        state = self.state
        base = state.cell_path(cell)
        for _ in range(TRIES):
            _, found, value = yield [state.sync, GetData(base, None), GetData(f"{base}/{VALUE}", None)]
            stored = self._head(found, self._data(value))
            reply, head = cell_change.open_cell(stored, fence)
            if head is stored:
                return reply
            self._writes += 1
            if stored is None:
                (written,) = yield [Create2(base, _pack(head), state.target.acl, 0)]
            else:
                (written,) = yield [SetData(base, _pack(head), found[1].version)]
            if state.has_succeeded(written, *_CHANGED_MEANWHILE):
                return reply
        raise _changed_too_often(cell)

    def put(self, cell: str, write: PutArguments) -> Operation[CellReply]:
        state = self.state
        base = state.cell_path(cell)
        value_path = f"{base}/{VALUE}"
        paths = {change.key: _entry(base, change.key) for change in write.changes}
        # Creating and overwriting a node are different requests, so every key is looked up.
        reads = [Exists(path, None) for path in (value_path, *paths.values())]
        sync: list[Any] = []  # the first attempt saves it
        for _ in range(TRIES):
            # The header comes first, so the transaction fails if a write comes between the pieces.
            replies = yield from read_in_pieces(state, [*sync, GetData(base, None), *reads])
            found, *stats = replies[len(sync) :]
            has_value, *has_entries = (state.checked(stat) is not None for stat in stats)
            existing = {key for key, exists in zip(paths, has_entries, strict=True) if exists}
            done = cell_change.put(self._head(found), existing, write)
            if done.head is not None:
                steps = [SetData(base, _pack(done.head), found[1].version)]
                for key, entry in done.entries.items():
                    steps += self._set(paths[key], entry, key in existing)
                if write.value is not None:
                    steps += self._set(value_path, write.value, has_value)
                self._writes += 1
                (written,) = yield [Transaction(steps)]
                if state.has_succeeded(written, *_CHANGED_MEANWHILE):
                    return done.reply
            elif done.reply.accepted or sync:
                # This repeats a put that was made, or is refused by a server that has caught up.
                return done.reply
            # A refusal or a conflict may only mean that this server lags behind ZooKeeper's leader. Make it catch up
            # before it is read again.
            sync = [state.sync]
        raise _changed_too_often(cell)

    def read(self, cell: str, keys: Sequence[str] | None, with_value: bool) -> Operation[CellSnapshot]:
        state = self.state
        base = state.cell_path(cell)
        at_once = False
        for _ in range(TRIES):
            writes = self._writes
            wanted = keys
            names: list[str] = []
            if wanted is None:
                _, children = yield [state.sync, GetChildren(base, None)]
                if isinstance(children, NoNodeError):
                    return CellSnapshot()
                names = [name for name in state.checked(children, wrote=False) if name != VALUE]
                wanted = [unquote(name[len(ENTRY) :]) for name in names if name.startswith(ENTRY)]
            entries = (GetData(_entry(base, key), None) for key in wanted)
            read_value = (GetData if with_value else Exists)(f"{base}/{VALUE}", None)
            header_request = GetData(base, None)
            reads = chain([state.sync, header_request, read_value], entries)
            if at_once:
                replies = yield [*reads, header_request]
            else:
                replies = yield from read_in_pieces(state, reads, guard=header_request)
            _, before, value, *found, after = replies
            head = self._head(before)
            if head != self._head(after) or len(found) < len(wanted):
                # A write has come in between, so the replies may be inconsistent. A busy writer in this session would
                # come between the pieces of every attempt, but cannot come into a single batch.
                at_once = at_once or self._writes != writes
                continue
            if head is None:
                return CellSnapshot()
            has_value = not isinstance(value, NoNodeError) and state.checked(value, wrote=False) is not None
            contents = {key: self._data(reply) for key, reply in zip(wanted, found, strict=True)}
            if keys is None and (None in contents.values() or after[1].numChildren != len(names) + has_value):
                continue  # entries were deleted or created since they were listed
            existing = {key: data for key, data in contents.items() if data is not None}
            head = head._replace(value=self._data(value) if with_value else None)
            return cell_change.read(head, existing, None, with_value)
        raise _changed_too_often(cell)

    def drop(self, cell: str) -> Operation[bool]:
        """Delete a cell, and return whether it existed.

        A cell that is too large for one transaction is deleted in several, and a read between them sees a part of it.
        """
        state = self.state
        base = state.cell_path(cell)
        for _ in range(TRIES):
            _, children = yield [state.sync, GetChildren(base, None)]
            if isinstance(children, NoNodeError):
                return False
            # The cell's own node comes last, so that a drop that was interrupted can be repeated.
            paths = [*(f"{base}/{name}" for name in state.checked(children, wrote=False)), base]
            for batch in by_size(paths, _deletion_size, DELETED_AT_ONCE, state.target.max_put_bytes):
                (deleted,) = yield Piece([Transaction([Delete(path, -1) for path in batch])])
                if not state.has_succeeded(deleted, *_CHANGED_MEANWHILE):
                    break
            else:
                return True
        raise _changed_too_often(cell)

    def names(self, prefixes: Sequence[str]) -> Operation[CellNames]:
        state = self.state
        synced, children = yield [state.sync, GetChildren(f"{state.space}/c", None)]
        state.checked(synced, wrote=False)
        if isinstance(children, NoNodeError):
            return CellNames(())
        names = map(unquote, state.checked(children, wrote=False))
        return CellNames(tuple(name for name in names if name.startswith(tuple(prefixes))))

    def _set(self, path: str, data: bytes | None, exists: bool) -> list[Any]:
        """Return the steps of a transaction that give a node this ``data``, or delete it for None."""
        if data is None:
            return [Delete(path, -1)] if exists else []
        return [SetData(path, data, -1) if exists else Create(path, data, self.state.target.acl, 0)]

    def _head(self, reply: Any, value: bytes | None = None) -> CellHead | None:
        data = self._data(reply)
        if data is None:
            return None
        fields = json.loads(data)
        if fields["layout"] != LAYOUT:
            raise other_layout("this cell", fields["layout"], LAYOUT)
        return CellHead.from_stored(Fence(*fields["fence"]), fields["version"], fields["op"], fields["applied"], value)

    def _data(self, reply: Any) -> bytes | None:
        return None if isinstance(reply, NoNodeError) else self.state.checked(reply, wrote=False)[0]


def _entry(base: str, key: str) -> str:
    return f"{base}/{ENTRY}{node_name(key)}"


def _deletion_size(path: str) -> int:
    return DELETION_BYTES + len(path.encode())


def _pack(head: CellHead) -> bytes:
    op_id, applied = head.stored_put()
    fields = {"layout": LAYOUT, "fence": head.fence, "version": head.version, "op": op_id, "applied": applied}
    return json.dumps(fields).encode()


def _changed_too_often(cell: str) -> Unavailable:
    return Unavailable(
        f"other clients changed the cell {cell!r} during each of {TRIES} attempts to read or write it: try again"
    )


def check_size(path: str, value: bytes | None, changes: Sequence[Change], max_bytes: int) -> None:
    """Raise `Misuse` if a write is too large for a single request to ZooKeeper."""
    overhead = len(path.encode()) + CHANGE_BYTES
    size = len(value or b"")
    size += sum(len(node_name(change.key)) + len(change.value or b"") + overhead for change in changes)
    if size > max_bytes:
        raise too_large("this put", size, max_bytes, advice=f"write these {len(changes)} entries in several puts")
