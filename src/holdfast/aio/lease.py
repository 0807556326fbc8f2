"""The leases of the asyncio API."""

from __future__ import annotations

from types import TracebackType
from typing import NoReturn, Self

from ..core.locks import lease as leases
from ..core.locks.sticky import StickyBase
from ..core.session import lost_message
from ..errors import LeaseLost
from .tasks import AsyncLeaseBase


class Lease(AsyncLeaseBase):
    """A lock, semaphore permit or group membership that this client holds. Leaving its
    ``async with`` block releases it.
    """

    __slots__ = ()

    async def release(self) -> None:
        """Release the lease, so that the next waiter gets it. Any task may call this.

        A second call does nothing. Raises `LeaseLost` if the lease was lost before.
        """
        await self._session.release(self._claim_state)

    async def detach(self) -> str:
        """Hand the lease over to another process: stop renewing it, and return it as text.

        Pass the text to `Client.attach` before the lease expires. Raises `LeaseLost` if the lease was lost before,
        `Misuse` for a sticky lease, and `Unsupported` where leases end with the connection or session of their client.
        """
        return await leases.detach(self._session, self._claim_state)

    async def wait_lost(self, timeout_s: float | None = None) -> bool:
        """Wait until the lease is lost, and return True.

        Return False if the lease is released, or if ``timeout_s`` seconds pass first. By default there is no timeout.
        """
        return await leases.wait_lost(self._session, self._claim_state, timeout_s)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        canceller = getattr(self, "_canceller", None)  # asyncio only
        if canceller is not None:  # asyncio only
            self._canceller = None
            if canceller.disarm(error):
                await self._raise_loss(error)
        try:
            await self.release()
        except LeaseLost as lost:
            if error is None:
                raise
            error.add_note(str(lost))

    async def _raise_loss(self, error: BaseException | None) -> NoReturn:  # asyncio only
        """Release this lease after it was lost, and raise `LeaseLost`.

        ``error`` is the exception that cancelled the task holding the lease. It becomes the cause of the `LeaseLost`.
        """
        try:
            await self.release()
        except LeaseLost as lost:
            raise lost from error
        raise LeaseLost(lost_message(self._claim_state)) from error


class StickyLease(StickyBase, Lease):
    """The lease of a lock with ``sticky=True``.

    Releasing it keeps the lock in this process, where it can be acquired again without a round trip to the engine.
    """

    __slots__ = ()

    async def release(self) -> None:
        """Let other tasks of this process acquire the lock. The process keeps the lock on the server, unless other
        clients are waiting for it.

        A second call does nothing. Raises `LeaseLost` if the lease was lost before.
        """
        claim_state = self._end_use()
        if claim_state is not None:
            await self._session.release(claim_state)
