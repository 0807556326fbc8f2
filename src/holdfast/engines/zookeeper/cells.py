"""Reads and writes cells in ZooKeeper. A cell is a stored value, plus optional key-value entries, that only
a lock's holder may write.

Each cell is a znode that contains a header. The header has the format version, the permitted writer with
its fencing token, the value's version, and the id and result of the last write. The value and each entry
are stored in child znodes.

Every write is one transaction. It succeeds only if nobody has changed the header since it was read.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any, NamedTuple

from ...contract import LAYOUT
from ...errors import Misuse, Unavailable, other_layout
from ...model import CellReply, CellSnapshot, Change, Fence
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
    step_results,
)
from .state import Operation, SessionState

TRIES = 16
"""The maximum number of attempts for a read or write that keeps conflicting with other clients' writes."""

DELETED_AT_ONCE = 1000
VALUE = "v"
ENTRY = "e!"

CHANGE_BYTES = 150
"""The estimated overhead, in bytes, of one key-value update in a ZooKeeper request. The sizes of the update's path, key
and value are counted separately.
"""


class CellHeader(NamedTuple):
    """The metadata of a lock-protected value in ZooKeeper: who may write the value, its version, and
    details of the last write.
    """

    fence: Fence
    version: int
    op_id: str
    # One write can set or delete several keys. `applied` has one digit per key of the last write: 1 if the change took
    # effect, and 0 if not. For example, deleting a key that does not exist gives 0.
    applied: str
    # This is ZooKeeper's own version number for the znode that stores the fields above.
    node_version: int

    def pack(self) -> bytes:
        """Serialize this metadata as JSON, for storing in a ZooKeeper node."""
        fields = {"layout": LAYOUT, "fence": self.fence, "version": self.version}
        return json.dumps({**fields, "op": self.op_id, "applied": self.applied}).encode()

    @property
    def reply(self) -> CellReply:
        """Rebuild the result of the last successful write to a value in ZooKeeper, from the
        metadata that the write saved.

        If that write is retried, its caller gets this same result, and the write is skipped.
        """
        applied = tuple(flag == "1" for flag in self.applied)
        return CellReply(True, self.version, self.fence.token, None, applied, False, self.fence.turnstile)


class CellOperations:
    """Reads and writes cells (stored values) in ZooKeeper."""

    # Most methods are generators: they yield requests to ZooKeeper, and are sent the replies.

    def __init__(self, state: SessionState) -> None:
        self.state = state

    def open(self, cell: str, fence: Fence) -> Operation[CellReply]:
        """Make a lock holder the only client that may write the value named ``cell``. Return the
        current value and its version.

        ``fence`` contains the holder's fencing token. From now on, writes by earlier holders are refused. An empty
        record is created if none exists.
        """
        state, base = self.state, self.state.cell_path(cell)
        for _ in range(TRIES):
            _, found, value = yield [state.sync, GetData(base, None), GetData(f"{base}/{VALUE}", None)]
            header = self._header(found)
            if header is None:
                (reply,) = yield [Create2(base, CellHeader(fence, 1, "", "", 0).pack(), state.target.acl, 0)]
                if isinstance(reply, NodeExistsError):
                    continue
                state.checked(reply)
                return CellReply(True, 1, fence.token, turnstile=fence.turnstile)
            stored = header.fence
            if stored.turnstile != fence.turnstile:
                return CellReply(False, header.version, stored.token, foreign=True, turnstile=stored.turnstile)
            newer = fence.token > stored.token or (
                fence.token == stored.token and fence.claim == stored.claim and fence.opening > stored.opening
            )
            if newer:
                node_version = header.node_version
                header = CellHeader(fence, header.version + 1, "", "", node_version)
                (reply,) = yield [SetData(base, header.pack(), node_version)]
                if isinstance(reply, (BadVersionError, NoNodeError)):
                    continue
                state.checked(reply)
            data = None if isinstance(value, NoNodeError) else state.checked(value)[0]
            accepted = newer or fence == stored
            return CellReply(accepted, header.version, header.fence.token, data, (), False, fence.turnstile)
        raise _changed_too_often(cell)

    def put(
        self, cell: str, fence: Fence, version: int, op_id: str, value: bytes | None, changes: Sequence[Change]
    ) -> Operation[CellReply]:
        """Write to ``cell``, a record in ZooKeeper that only a lock's holder may write. A record has one main value and
        any number of key-value entries.

        - ``fence``: the caller's lock and fencing token, which it registered earlier by opening the record. The write
          is refused if a newer lock holder has opened the record since.
        - ``version``: the expected version. The write is refused if the stored one differs.
        - ``op_id``: a unique id that makes it safe to retry the write.
        - ``value``: the new main value, or None to keep the old one.
        - ``changes``: the updates to the entries.
        """
        state, base = self.state, self.state.cell_path(cell)
        paths = {change.key: f"{base}/{ENTRY}{node_name(change.key)}" for change in changes}
        sync: list[Any] = []
        for _ in range(TRIES):
            reads = [Exists(path, None) for path in (f"{base}/{VALUE}", *paths.values())]
            found, *stats = (yield [*sync, GetData(base, None), *reads])[len(sync) :]
            has_value, *has_entries = (state.checked(stat) is not None for stat in stats)
            existing = dict(zip(paths, has_entries, strict=True))
            header = self._header(found)
            if header is not None and header.fence == fence and header.op_id == op_id:
                return header.reply
            if header is None or header.fence != fence or header.version != version:
                if not sync:
                    # The mismatch may only mean that this server lags behind ZooKeeper's leader. Make it catch up with
                    # a `sync` request, and read again before refusing the write.
                    sync = [state.sync]
                    continue
                if header is None:
                    return CellReply(False)
                return CellReply(False, header.version, header.fence.token, turnstile=header.fence.turnstile)
            steps, applied = self._change_entries(changes, paths, existing)
            if value is not None:
                path = f"{base}/{VALUE}"
                steps.append(SetData(path, value, -1) if has_value else Create(path, value, state.target.acl, 0))
            new = CellHeader(fence, version + 1, op_id, applied, header.node_version)
            (reply,) = yield [Transaction([SetData(base, new.pack(), header.node_version), *steps])]
            results = step_results(reply)
            if any(isinstance(result, (BadVersionError, NoNodeError, NodeExistsError)) for result in results):
                sync = [state.sync]
                continue
            for result in results:
                state.checked(result)
            return new.reply
        raise _changed_too_often(cell)

    def _change_entries(
        self, changes: Sequence[Change], paths: dict[str, str], existing: dict[str, bool]
    ) -> tuple[list[Any], str]:
        """Build the ZooKeeper operations for ``changes``, each of which sets or deletes one key of a stored dictionary.

        ``paths`` maps each key to the path of its znode. ``existing`` says whether each key
        exists, and is updated in place.

        Return the operations, and a string with one digit per change: 1 if the change has an effect, else 0.
        """
        steps: list[Any] = []
        applied = ""
        for key, data, create in changes:
            applies = existing[key] if data is None else not (create and existing[key])
            applied += "1" if applies else "0"
            if not applies:
                continue
            if data is None:
                steps.append(Delete(paths[key], -1))
            elif existing[key]:
                steps.append(SetData(paths[key], data, -1))
            else:
                steps.append(Create(paths[key], data, self.state.target.acl, 0))
            existing[key] = data is not None
        return steps, applied

    def read(self, cell: str, keys: Sequence[str] | None, with_value: bool) -> Operation[CellSnapshot]:
        """Return a consistent snapshot of the record named ``cell``, which has one main value and any
        number of key-value entries.

        ``keys`` names the entries to read, or is None for all of them. The main value is included only
        if ``with_value`` is true.
        """
        state, base = self.state, self.state.cell_path(cell)
        for _ in range(TRIES):
            wanted = keys
            if wanted is None:
                _, children = yield [state.sync, GetChildren(base, None)]
                if isinstance(children, NoNodeError):
                    return CellSnapshot()
                names = state.checked(children, wrote=False)
                wanted = [unquote(name[len(ENTRY) :]) for name in names if name.startswith(ENTRY)]
            entries = [GetData(f"{base}/{ENTRY}{node_name(key)}", None) for key in wanted]
            read_value = (GetData if with_value else Exists)(f"{base}/{VALUE}", None)
            header_request = GetData(base, None)
            _, before, value, *found = yield [state.sync, header_request, read_value, *entries, header_request]
            header, after = self._header(before), self._header(found.pop())
            if header != after:
                # The header was read before and after the data. If it differs, another client has written in between
                # and the replies may be inconsistent, so retry.
                continue
            if header is None:
                return CellSnapshot()
            contents = {key: self._data(reply) for key, reply in zip(wanted, found, strict=True)}
            if keys is None and None in contents.values():
                continue
            existing = {key: data for key, data in contents.items() if data is not None}
            data = self._data(value) if with_value else None
            return CellSnapshot(data, header.version, header.fence.token, header.fence.claim, existing)
        raise _changed_too_often(cell)

    def drop(self, cell: str) -> Operation[bool]:
        """Delete the ZooKeeper nodes of a cell (a stored value with keyed entries), including all its entries.
        Return whether the cell existed.
        """
        state, base = self.state, self.state.cell_path(cell)
        for _ in range(TRIES):
            _, children = yield [state.sync, GetChildren(base, None)]
            if isinstance(children, NoNodeError):
                return False
            names = state.checked(children, wrote=False)
            for start in range(0, len(names), DELETED_AT_ONCE):
                steps = [Delete(f"{base}/{name}", -1) for name in names[start : start + DELETED_AT_ONCE]]
                yield [Transaction(steps)]
            # Delete the parent znode `base` last. If this function is interrupted, a later call can then still
            # find the remaining children.
            (reply,) = yield [Delete(base, -1)]
            if isinstance(reply, NoNodeError):
                return False
            if not isinstance(reply, NotEmptyError):
                state.checked(reply)
                return True
        raise _changed_too_often(cell)

    def _header(self, reply: Any) -> CellHeader | None:
        if isinstance(reply, NoNodeError):
            return None
        data, stat = self.state.checked(reply, wrote=False)
        fields = json.loads(data)
        if fields["layout"] != LAYOUT:
            raise other_layout("this cell", fields["layout"], LAYOUT)
        return CellHeader(Fence(*fields["fence"]), fields["version"], fields["op"], fields["applied"], stat.version)

    def _data(self, reply: Any) -> bytes | None:
        return None if isinstance(reply, NoNodeError) else self.state.checked(reply, wrote=False)[0]


def _changed_too_often(cell: str) -> Unavailable:
    return Unavailable(
        f"other clients changed the stored value {cell!r} during each of {TRIES} attempts to read or write it: "
        "try again"
    )


def check_size(path: str, value: bytes | None, changes: Sequence[Change], max_bytes: int) -> None:
    """Raise `Misuse` if a write is too large for a single request to ZooKeeper."""
    size = sum(len(node_name(change.key)) + len(change.value or b"") + len(path) + CHANGE_BYTES for change in changes)
    if len(value or b"") + size > max_bytes:
        raise Misuse(
            f"a single put on ZooKeeper must be less than 1 MB: write these {len(changes)} entries in several puts"
        )
