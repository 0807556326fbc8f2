"""Decides whether to accept each request to write a "cell", a stored value that only a lock's holder may write.

This module does no I/O. The in-memory engine and the document-store engine share it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from ...model import CellReply, CellSnapshot, Change, Fence


class CellHead(NamedTuple):
    """A stored value that only a lock's holder may write, together with its metadata.

    The metadata is the writer's fencing token, a version number, and the id and reply of the last write.
    """

    fence: Fence
    version: int = 1
    value: bytes | None = None
    last_put: tuple[str, CellReply] = ("", CellReply(False))


class CellPut(NamedTuple):
    """The engine's decision on a client's request to write a value: what to reply, and what to store."""

    reply: CellReply
    # The data to save for an accepted write: the value, its new version and the writer's fencing token. If the write
    # was refused or was a duplicate, `head` is None.
    head: CellHead | None = None
    # A stored value can have key-value pairs attached. These are the pairs to update. A key mapped to None is deleted.
    entries: Mapping[str, bytes | None] = {}


def open_cell(head: CellHead | None, fence: Fence) -> tuple[CellReply, CellHead]:
    """Record a lock holder's fencing token on a stored value, so that only this holder can write the value.

    ``fence`` contains the token. ``head`` is the value's current state, or None if the value is new.

    Return a `CellReply` and the new state. The reply is a refusal if the token is outdated.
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
    """Apply a compare-and-swap write to a stored value. Return the reply for the writer, and the new state to save.

    The writer's fencing token ``fence`` and its ``version`` must both equal those in ``head``, the current state. Even
    a higher token is refused: a new lock holder must call `open_cell` first.

    ``value`` is the new value, or None to keep the old one. ``changes`` updates ``entries``, the key-value pairs stored
    with the value. A retry with the same ``op_id`` gets the earlier reply again.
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
    """Build the reply to a read of a stored record. A record has one main value, in ``head``, and a
    dictionary of ``entries``.

    The reply includes the main value only if ``with_value`` is true. It includes the entries named in ``keys``, or all
    of them if ``keys`` is None.
    """
    wanted = dict(entries) if keys is None else {key: entries[key] for key in keys if key in entries}
    return CellSnapshot(head.value if with_value else None, head.version, head.fence.token, head.fence.claim, wanted)
