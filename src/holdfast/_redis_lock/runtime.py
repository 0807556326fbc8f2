"""What the protocols of `RedisLock` need from threads or from an event loop."""

from collections.abc import Coroutine
from typing import Any, Protocol

from .._runtime.interface import Mailbox
from ..model import Signal
from .inboxes import Inboxes


class LockRuntime(Protocol):
    """The threads of this process, or one event loop. For threads, the async method blocks and never suspends."""

    @property
    def inboxes(self) -> Inboxes: ...

    def mailbox(self) -> Mailbox: ...

    async def wait(self, mailbox: Any, timeout_s: float) -> Signal | None:
        """Return the next signal of a mailbox of this runtime, or None after the timeout."""
        ...

    def spawn(self, protocol: Coroutine[Any, Any, None], name: str) -> None:
        """Run ``protocol`` in the background, without the caller's context variables."""
