"""Helps a running system migrate from another library's lock to a holdfast lock, by holding both locks at once."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from types import TracebackType
from typing import Any

from .._migration import foreign_locks
from ..core.lease_holder import Acquisition
from ..core.locks import both
from ..core.locks import lease as leases
from ..core.locks.options import LockSpec
from ..core.session import Session
from ..errors import AcquireTimeout, Misuse
from .lease import Lease
from .lock import Lock
from .tasks import sure_exit


class Both:
    """A pair of locks that are acquired and released together: ``old`` from another library, and ``new`` from holdfast.

    Use it to migrate a running system in three steps. Version 1 of your program uses the old lock, version 2 uses
    `Both`, and version 3 uses the new lock. Two versions that run side by side then always have a lock in common.

    The old lock is acquired first and released last. If its library does not allow lock objects to be shared, pass a
    function that creates one as ``old``. That function is called for each `acquire`. See docs/migrating.md.
    """

    __slots__ = ("_new", "_old")

    def __init__(self, old: Any, new: Lock) -> None:
        if not isinstance(new, Lock):  # pyright: ignore[reportUnnecessaryIsInstance]
            raise Misuse(
                "the second argument of Both() must be a holdfast lock, such as "
                f"holdfast.aio.connect(url).lock(name), not {new!r}"
            )
        both.check_pair(old, new)
        self._old = old
        self._new = new

    @property
    def name(self) -> str:
        """The name of the holdfast lock that this object wraps."""
        return self._new.name

    async def acquire(self, timeout_s: float | None = None) -> Lease:
        """Acquire both locks, first ``old`` (from another library) and then ``new`` (holdfast's), and
        return the lease of ``new``.

        Wait at most ``timeout_s`` seconds in total; the default is the ``timeout_s`` option of the
        holdfast lock. Raises `AcquireTimeout`, `Unavailable`, or whatever acquiring ``old`` raises. After
        an error, neither lock is held.
        """
        return await self._acquire(timeout_s)

    async def _acquire(self, timeout_s: float | None, block: Both | None = None) -> Lease:
        new = self._new
        session, spec = self._live()
        waits_s = spec.timeout_s if timeout_s is None else timeout_s
        # This raises if the caller would wait for itself.
        leases.strategy_for(session, spec, waits_s, in_block=block is not None)
        lease = await self._acquire_pair(new.acquire, waits_s, block)
        if lease is None:
            raise AcquireTimeout(
                f"{spec.turnstile.address} was not acquired: timed out waiting for 'old', the first of the "
                "two locks in Both(old, new)"
            )
        return lease

    async def try_acquire(self) -> Lease | None:
        """Try to acquire both locks of this pair, the third-party lock and the holdfast lock, without waiting.

        Return the lease of the holdfast lock, or None if either lock is taken.
        """
        return await self._acquire_pair(lambda _: self._new.try_acquire(), 0)

    async def _acquire_pair(
        self, new: Callable[[float | None], Awaitable[Lease | None]], timeout_s: float | None, block: Both | None = None
    ) -> Lease | None:
        session, spec = self._live()
        old = foreign_locks.adapter_for(self._old, on_tasks=True)
        lease: Lease | None = await both.acquire(session, spec, old, new, timeout_s, block)
        return lease

    async def release(self) -> None:
        """Release both locks that a program holds while it migrates to holdfast: its old lock, and the holdfast lock.

        If the current task acquired them several times, only the latest acquisition is undone. Raises `Misuse` if the
        task does not hold them, and `LeaseLost` if one of them was already lost.
        """
        pair = both.pop(*self._live())
        await both.release(pair, pair.lease.release)

    async def __aenter__(self) -> Lease:
        session, spec = self._live()
        before = both.last(session, spec)
        try:
            lease = await self._acquire(None, self)
            if spec.cancel_on_lost:  # asyncio only
                lease._cancel_task_on_lost()  # pyright: ignore[reportPrivateUsage]
            return lease
        except BaseException:
            if both.last(session, spec) is not before:
                # An interrupt came just after the acquisition. Python does not call `__aexit__` when `__aenter__`
                # raises.
                await self.__aexit__(None, None, None)
            raise

    @sure_exit
    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        kept = both.not_released_by(*self._live(), self)  # asyncio only
        if kept is not None and kept._stop_cancelling(error):  # asyncio only
            await kept._end_cancelled(self, error)
        pair = both.pop(*self._live(), self)
        await both.release(pair, lambda: pair.lease._leave(error), error)

    async def _finish(self, acquisition: Acquisition | None) -> None:
        """Do what an interrupted end of a block has left undone."""
        if acquisition is not None and acquisition.is_open:
            await self.__aexit__(None, None, None)
        elif acquisition is not None and acquisition.owed is not None:
            lease: Lease = acquisition.owed.lease
            await lease.release()

    def _live(self) -> tuple[Session, LockSpec]:
        return self._new._client.session, self._new._spec  # pyright: ignore[reportPrivateUsage]

    def __repr__(self) -> str:
        return f"<Both {self._old!r} and {self._new!r}>"
