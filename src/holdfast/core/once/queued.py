"""Tasks that are not queued twice. Two marks decide whether a duplicate may be dropped.

The *key's mark* is set before a send. Every task that is sent while it stands names it, and removes it when it starts.
So while the mark stands, none of those tasks has started. It cannot be set after the send: a quick worker would find
nothing to remove.

A *receipt* is set after a send has succeeded, and holds the task's id. It is named after the key's mark and the ends of
the key's parts, so it says nothing about a later mark, or about other parts that give the same key.

Only both together show that a task waits. A caller that finds no receipt sends its own task.
"""

import hashlib
from collections.abc import Sequence
from typing import NamedTuple

from ..session import Session
from .marks import find_mark, prolong_mark, remove_mark, set_mark


class KeyMark(NamedTuple):
    """The mark of a key, as one caller has set or found it."""

    name: str
    id: str
    receipt_name: str
    is_own: bool = False
    """Whether this caller has set the mark."""


async def mark_key(session: Session, name: str, part_ends: Sequence[int], ttl_s: float, task_id: str) -> KeyMark:
    """Set the mark ``name`` for ``ttl_s``, or return the one that stands."""
    mark = await set_mark(session, name, ttl_s, task_id.encode())  # the stored layout has the task's id there
    mark_id = mark if isinstance(mark, str) else mark.id
    digest = hashlib.sha256(f"{mark_id} {list(part_ends)} {name}".encode()).hexdigest()
    return KeyMark(name, mark_id, f"queued-sent#{digest[:32]}", is_own=isinstance(mark, str))


async def find_sent_task(session: Session, mark: KeyMark) -> str | None:
    """Return the id of a task that has been sent under ``mark`` with the same parts, or None."""
    receipt = None if mark.is_own else await find_mark(session, mark.receipt_name)
    return None if receipt is None else receipt.payload.decode()


async def confirm_send(session: Session, mark: KeyMark, task_id: str, until: float) -> None:
    """Record that the broker has a task, which counts until the time ``until`` of the runtime's clock."""
    min_ttl_s = session.engine.capabilities.min_ttl_s
    if mark.is_own:
        await prolong_mark(session, mark.name, mark.id, max(until - session.runtime.now(), min_ttl_s))
    left_s = until - session.runtime.now()
    if left_s <= min_ttl_s:  # the receipt would outlast the task
        return
    await set_mark(session, mark.receipt_name, left_s, task_id.encode())
    # A worker removes the mark first, and then the receipt. If it came too early for the receipt, the mark is gone now.
    standing = await find_mark(session, mark.name)
    if standing is None or standing.id != mark.id:
        await remove_mark(session, mark.receipt_name)


async def free_key(session: Session, mark: KeyMark) -> None:
    """Remove ``mark`` and its receipt. A task that has waited in the broker since before 0.7.0 names no receipt."""
    await remove_mark(session, mark.name, mark.id)
    if mark.receipt_name:
        await remove_mark(session, mark.receipt_name)
