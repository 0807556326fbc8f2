"""The rule of cells: decides each open and put from the stored head, without I/O.

Every engine that decides in Python calls it. The scripts of Redis, the quorum and PostgreSQL repeat it on their
servers, and the contract suite holds them to the same replies.
"""

from collections.abc import Container, Mapping, Sequence
from typing import NamedTuple

from ...model import CellReply, CellSnapshot, Change, Fence, with_last_write


class CellHead(NamedTuple):
    """A cell without its entries: the fence, the version, the value, and the id and reply of the last put.

    An engine that stores the value apart may leave it out for a put, which only passes it on.
    """

    fence: Fence
    version: int = 1
    value: bytes | None = None
    last_put: tuple[str, CellReply] = ("", CellReply(False))

    @classmethod
    def from_stored(cls, fence: Fence, version: int, op_id: str, applied: str, value: bytes | None = None) -> CellHead:
        """Rebuild a head from its stored fields. ``op_id`` and ``applied`` are what `stored_put` returned."""
        if not op_id:
            return cls(fence, version, value)
        reply = _accepted_put(fence, version, [digit == "1" for digit in applied])
        return cls(fence, version, value, (op_id, reply))

    def stored_put(self) -> tuple[str, str]:
        """Return the last put as engines store it: its id, and a digit for each change, "1" if it was applied.

        Both are empty if there was no put since the opening.
        """
        op_id, reply = self.last_put
        return op_id, "".join("01"[is_applied] for is_applied in reply.applied)


class PutArguments(NamedTuple):
    """One write to a cell.

    ``value`` is the new value, or None to keep the old one. ``changes`` updates the entries. A repeated write is
    recognised by its ``op_id``, which must not be empty.
    """

    fence: Fence
    version: int
    op_id: str
    value: bytes | None
    changes: Sequence[Change]


class CellPut(NamedTuple):
    """The decision on a put: what to reply, and what to store."""

    reply: CellReply
    # None if the put was refused, or was a duplicate.
    head: CellHead | None = None
    # The entries to update. A key mapped to None is deleted.
    entries: Mapping[str, bytes | None] = {}


def open_cell(head: CellHead | None, fence: Fence) -> tuple[CellReply, CellHead]:
    """Raise the fence of a cell, whose ``head`` is None if it is new.

    Return the reply and the new state. That is ``head`` itself if there is nothing to store. A refusal has no value.
    """
    if head is None:
        return CellReply(True, 1, fence.token, turnstile=fence.turnstile), CellHead(fence)
    stored = head.fence
    if stored.turnstile != fence.turnstile:
        return CellReply(False, head.version, stored.token, foreign=True, turnstile=stored.turnstile), head
    is_same_holder = fence.token == stored.token and fence.claim == stored.claim
    if fence.token > stored.token or (is_same_holder and fence.opening > stored.opening):
        head = CellHead(fence, head.version + 1, head.value)
    accepted = fence == head.fence
    value = head.value if accepted else None
    return CellReply(accepted, head.version, head.fence.token, value, turnstile=fence.turnstile), head


def put(head: CellHead | None, existing: Container[str], write: PutArguments) -> CellPut:
    """Apply a compare-and-swap write to a cell. Return the reply for the writer, and the new state to save.

    The writer's ``fence`` and ``version`` must both equal those in ``head``, the current state. Even a higher token is
    refused: a new lock holder must call `open_cell` first.

    ``existing`` has the keys of the stored entries, or at least those among `keys_to_look_up`. A retry with the same
    ``op_id`` gets the earlier reply again.
    """
    fence, version, op_id, value, changes = write
    if head is None:
        return CellPut(CellReply(False))
    if head.fence == fence and head.last_put[0] == op_id:
        return CellPut(head.last_put[1])
    if head.fence != fence or head.version != version:
        return CellPut(CellReply(False, head.version, head.fence.token, turnstile=head.fence.turnstile))
    written: dict[str, bytes | None] = {}
    applied: list[bool] = []
    for change in changes:
        exists = written[change.key] is not None if change.key in written else change.key in existing
        is_deletion = change.value is None
        applies = exists if is_deletion else not (change.create and exists)
        if applies:
            written[change.key] = change.value
        applied.append(applies)
    reply = _accepted_put(fence, head.version + 1, applied)
    new_value = head.value if value is None else value
    return CellPut(reply, CellHead(fence, head.version + 1, new_value, (op_id, reply)), written)


def keys_to_look_up(changes: Sequence[Change]) -> list[str]:
    """Return the keys of which `put` must know whether they exist: those that ``changes`` create or delete."""
    return list({change.key: None for change in changes if change.create or change.value is None})


def _accepted_put(fence: Fence, version: int, applied: Sequence[bool]) -> CellReply:
    return CellReply(True, version, fence.token, applied=tuple(applied), turnstile=fence.turnstile)


def read(head: CellHead, entries: Mapping[str, bytes], keys: Sequence[str] | None, with_value: bool) -> CellSnapshot:
    """Return the reply to a read: the entries ``keys`` (None for all), and the value if ``with_value``."""
    wanted = dict(entries) if keys is None else {key: entries[key] for key in keys if key in entries}
    value = head.value if with_value else None
    fence = head.fence
    put_id, _ = head.last_put
    return with_last_write(CellSnapshot(value, head.version, fence.token, fence.claim, wanted), fence.opening, put_id)
