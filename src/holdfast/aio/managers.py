"""How locks and leases serve as context managers, in the asyncio API."""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Coroutine
from typing import Any, Self

from .._runtime import blocks
from ..core.locks.lease import Follower
from ..errors import LeaseLost
from .tasks import block_exit


class Acquired[L, E](ABC):
    """A context manager that acquires something at the beginning of its block, as a lock does.

    ``L`` is what the statement gives to the block. ``E`` is the block's *entry*: the record of what its end undoes.
    """

    __slots__ = ()

    async def __aenter__(self) -> L:
        block = blocks.entering(self)
        try:
            return await self._enter(block)
        except BaseException:
            # An interrupt may have come just after the acquisition, and Python calls no exit after a failed enter.
            if block.entry is not None:
                await self._exit(block.end(), None)
            raise

    @block_exit
    def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> Coroutine[Any, Any, None]:
        # If `block_exit` knows the block that ends, it calls `_exit` with that block's entry, and skips this body.
        # The entry is chosen during the call, since a wrapper may leave the rest to another task.
        return self._exit(self._entered_by_hand(), error)

    @abstractmethod
    def _enter(self, block: blocks.Block) -> Awaitable[L]:
        """Acquire, and give ``block`` its entry."""

    @abstractmethod
    async def _exit(self, entry: E, error: BaseException | None) -> None:
        """Undo ``entry``. The block has raised ``error``, or None."""

    @abstractmethod
    def _entered_by_hand(self) -> E:
        """Return the entry for an exit that knows no block, such as a call of ``__aexit__`` by a wrapper."""


class Released(ABC):
    """A context manager that is held already, as a lease is. The end of its block releases it."""

    __slots__ = ()

    _follower: Follower | None

    async def __aenter__(self) -> Self:
        block = blocks.entering(self)
        self._begin(block)
        # This comes last. Python also drops the exit of an interrupted entry, and a block that had begun would take
        # that for its end, and release what the caller still holds.
        block.begin(self, self)
        return self

    @block_exit
    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        await self._exit(self, error)

    async def _exit(self, _: object, error: BaseException | None) -> None:
        if self._follower is not None and self._follower.takes_over(self):
            return
        try:
            await self.release()
        except LeaseLost as lost:
            if error is None:
                raise
            error.add_note(str(lost))  # the block's own error matters more

    @abstractmethod
    def _begin(self, block: blocks.Block) -> None:
        """Record that ``block`` will release this."""

    @abstractmethod
    async def release(self) -> None: ...
