"""How locks and leases serve as context managers, in the asyncio API."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Coroutine
from typing import Any, Generic, Self, TypeVar

from .._runtime import blocks
from ..errors import LeaseLost
from .tasks import block_exit

L = TypeVar("L")


class Acquired(ABC, Generic[L]):
    """What a block acquires at its beginning. `_enter` gives the block an entry, which `_exit` gets back."""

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
        # The call decides which block ends, since a wrapper may leave the rest to another task.
        return self._exit(self._entered_by_hand(), error)

    @abstractmethod
    def _enter(self, block: blocks.Block) -> Awaitable[L]: ...

    @abstractmethod
    async def _exit(self, entry: Any, error: BaseException | None) -> None: ...

    def _entered_by_hand(self) -> Any:
        """Return the entry that an exit ends if it knows of no block, as that of a skipped call does."""


class Released(ABC):
    """What is held already, and what a block only releases."""

    __slots__ = ()

    async def __aenter__(self) -> Self:
        block = blocks.entering(self)
        block.begin(self, self)
        self._begin(block)
        return self

    @block_exit
    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        await self._exit(self, error)

    async def _exit(self, _: object, error: BaseException | None) -> None:
        try:
            await self.release()
        except LeaseLost as lost:
            if error is None:
                raise
            error.add_note(str(lost))

    @abstractmethod
    def _begin(self, block: blocks.Block) -> None: ...

    @abstractmethod
    async def release(self) -> None: ...
