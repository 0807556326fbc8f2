"""Decides whether to accept each request to write a "cell", a stored value that only a lock's holder may write.

This module does no I/O. The in-memory backend and the document-store backend share it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from ...model import CellReply, CellSnapshot, Change, Fence


class CellHead(NamedTuple):
    """The main record of a cell, a stored value that only a lock's holder may write.

    It contains the current writer's fencing token, a version number, the value, and the id and reply of the last write.
    A cell can also have extra key-value entries, which are not in this record.
    """

    fence: Fence
    version: int = 1
    value: bytes | None = None
    last_put: tuple[str, CellReply] = ("", CellReply(False))


class CellPut(NamedTuple):
    """The result of `put`, which handles a request to write a lock-protected value.

    It has the reply for the writer, and the data that the backend must now store.
    """

    reply: CellReply
    # The protected value after the write, with its version and fencing token. None if there is nothing to store.
    head: CellHead | None = None
    # The extra key-value entries to store alongside the value. None deletes an entry.
    entries: Mapping[str, bytes | None] = {}


def open_cell(head: CellHead | None, fence: Fence) -> tuple[CellReply, CellHead]:
    """Accept or refuse a client's request to become the writer of a lock-protected value. Return the reply
    and the value's new state.

    ``head`` is the state stored so far, or None if the value does not exist yet. ``fence`` contains the client's
    fencing token. The request is refused if a newer token is already stored.
    """
    if head is None:
        return CellReply(True, 1, fence.token, turnstile=fence.turnstile), CellHead(fence)
    stored = head.fence
    if stored.turnstile != fence.turnstile:
        return CellReply(False, head.version, stored.token, foreign=True, turnstile=stored.turnstile), head
    if fence.token > stored.token or (
        fence.token == stored.token and fence.claim == stored.claim and fence.opening > stored.opening
    ):
        head = CellHead(fence, head.version + 1, head.value)
    accepted = fence == head.fence
    value = head.value if accepted else None
    return CellReply(accepted, head.version, head.fence.token, value, (), False, fence.turnstile), head


def put(
    head: CellHead | None,
    entries: Mapping[str, bytes],
    fence: Fence,
    version: int,
    op_id: str,
    value: bytes | None,
    changes: Sequence[Change],
) -> CellPut:
    """Decide whether to accept a write to a lock-protected value. Return the reply for the writer,
    and the new state to store.

    - ``head`` is the stored value with its version, and the fencing token that may write it.
    - ``entries`` are the extra key-value pairs that are stored with the value.
    - ``fence`` has the writer's fencing token. The write is refused if it differs from the stored one.
    - ``version`` is the version that the writer expects. The write is refused if it differs from the stored one.
    - ``op_id`` identifies the write. A retry with the same id gets the earlier reply again.
    - ``value`` is the new value, or None to keep the old one.
    - ``changes`` are the updates to ``entries``.

    Even a higher token is refused, because a new lock holder must register its token before it writes.
    """
    if head is None:
        return CellPut(CellReply(False))
    if head.fence == fence and head.last_put[0] == op_id:
        return CellPut(head.last_put[1])
    if head.fence != fence or head.version != version:
        return CellPut(CellReply(False, head.version, head.fence.token, turnstile=head.fence.turnstile))
    written: dict[str, bytes | None] = {}
    applied: list[bool] = []
    for change in changes:
        exists = (written[change.key] if change.key in written else entries.get(change.key)) is not None
        applies = exists if change.value is None else not (change.create and exists)
        if applies:
            written[change.key] = change.value
        applied.append(applies)
    reply = CellReply(True, head.version + 1, fence.token, None, tuple(applied), False, fence.turnstile)
    new_value = head.value if value is None else value
    return CellPut(reply, CellHead(fence, head.version + 1, new_value, (op_id, reply)), written)


def read(head: CellHead, entries: Mapping[str, bytes], keys: Sequence[str] | None, with_value: bool) -> CellSnapshot:
    """Build the reply to a client that reads a stored value.

    ``head`` holds the value and its version. The value is left out unless ``with_value`` is true.

    ``entries`` are extra key-value pairs that are stored with the value. ``keys`` selects which of them to
    include; None selects all.
    """
    wanted = dict(entries) if keys is None else {key: entries[key] for key in keys if key in entries}
    return CellSnapshot(head.value if with_value else None, head.version, head.fence.token, head.fence.claim, wanted)
