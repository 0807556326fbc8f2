"""The loop behind all asyncio iterators that report changes."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import TypeVar

from ..core.groups.watch import ChangeSource
from ..core.locks.options import deadline
from ..core.session import Session

T = TypeVar("T")


async def follow(session: Session, watch: ChangeSource[T], timeout_s: float | None) -> AsyncIterator[T]:
    """Yield the state of ``watch``, and again after each change. End when nothing has changed for ``timeout_s``."""
    try:
        while found := await watch.next_change(deadline(session.runtime, timeout_s)):
            yield found[0]
    finally:
        await watch.stop()
