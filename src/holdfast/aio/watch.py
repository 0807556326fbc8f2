"""The loop behind all asyncio iterators that report changes."""

from collections.abc import AsyncIterator

from ..core.groups.watch import ChangeSource
from ..core.locks.options import deadline
from ..core.session import Session


async def follow[T](session: Session, watch: ChangeSource[T], timeout_s: float | None) -> AsyncIterator[T]:
    """Yield the state of ``watch``, and again after each change. End when nothing has changed for ``timeout_s``."""
    try:
        while found := await watch.next_change(deadline(session.runtime, timeout_s)):
            yield found[0]
    finally:
        await watch.stop()
