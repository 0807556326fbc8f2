"""Several locks that are acquired together, in the asyncio API."""

# pyright: reportPrivateUsage=false

import sys
from collections.abc import Iterable
from datetime import timedelta
from typing import Any, Never, cast, override

from .._clients.common_client import transaction_rule
from .._runtime.blocks import Block
from .._util.clock import in_seconds
from ..core.locks import extending, several
from ..core.locks.foreign_calls import ForeignLeaseCalls, ForeignLockCalls
from ..core.locks.names import TEMPLATES, name_of, refuse_template
from ..core.locks.options import Name, refuse_acquire_options
from ..core.ownership import releasing
from ..core.ownership.held_leases import Acquisition
from ..errors import AcquireTimeout
from . import tasks  # asyncio only
from .lease import Lease
from .lifetime import AsyncClientBase
from .managers import Acquired, Released


class Leases(several.LeasesBase[Lease], Released, ForeignLeaseCalls):
    """The leases of a `LockSet`, by name. Each has its own token. Leaving their ``async with`` block releases them."""

    _canceller: tasks.BlockCanceller | None = None  # asyncio only

    @override
    def __getitem__(self, name: Name) -> Lease:
        return self._leases[name_of(name)]

    async def extend(self, seconds: float | timedelta) -> None:
        """Do what `Lease.extend` does, for all leases."""
        await extending.extend(self._session, self.values(), in_seconds(seconds))

    @override
    async def release(self) -> None:
        """Release all leases. Raises `LeaseLost` afterwards if one was lost."""
        if self._follower is not None:
            self._follower.before_release(self)
        await self._gathering.release()

    @override
    def _begin(self, block: Block) -> None:  # asyncio only
        super()._begin(block)
        for lease in self.values():
            lease._watch_threads()

    def _cancel_task_on_lost(self) -> None:  # asyncio only
        self._canceller = tasks.runtime_of(self._session).block_canceller()
        unfired = [self._canceller]

        def cancel_once() -> None:  # a second cancellation would look like somebody else's
            if unfired:
                unfired.pop().fire()

        for lease in self.values():
            lease.on_lost(cancel_once)

    @override
    async def _exit(self, _: object, error: BaseException | None) -> None:  # asyncio only
        for lease in self.values():
            lease._end_block()
        is_cancelled = self._canceller is not None and self._canceller.disarm(error)
        await super()._exit(self, None if is_cancelled else error)


class LockSet(Acquired[Leases, Acquisition], ForeignLockCalls):
    """Locks that are acquired together, all or none. `Client.locks` returns one, and all tasks may share it.

    The locks are acquired in the order of ``sorted(names)``, where a tuple counts as its joined text. While the set
    waits for one lock, it keeps the earlier ones. With ``max_hold_s`` or ``renew=False``, the time counts from when the
    set has all its locks.

    With ``max_waiters``, a call raises `TooManyWaiters` if any one of its locks already has that many waiters in this
    client. A set counts as a waiter only for the lock that it needs next. So it can also be refused when it reaches a
    later lock, and then releases the earlier ones.
    """

    __slots__ = ("__dict__", "_client", "_options", "_specs")

    def __init__(self, client: AsyncClientBase, names: Iterable[Name], options: dict[str, Any]) -> None:
        self._client = client
        self._options, self._specs = several.specs(client.capabilities, names, options)

    async def acquire(self, timeout_s: float | timedelta | None = None, **foreign: Never) -> Leases:
        """Acquire all locks within ``timeout_s`` seconds; the default is the option ``timeout_s``.

        Raises what `Lock.acquire` raises. None of the locks is held then.
        """
        timeout_s = in_seconds(timeout_s)
        refuse_acquire_options(foreign)
        return await self._acquire(self._options.timeout_s if timeout_s is None else timeout_s)

    async def try_acquire(self) -> Leases | None:
        """Acquire all locks if they are free now. Return None if one is taken, and beyond ``max_waiters``."""
        try:
            return await self._acquire(0, is_try=True)
        except AcquireTimeout:
            return None

    async def _acquire(self, timeout_s: float | None, block: Block | None = None, *, is_try: bool = False) -> Leases:
        session = self._client.session
        held = session.held_leases
        in_block = block is not None
        for spec in self._specs:
            if spec.turnstile.name in TEMPLATES:
                refuse_template(spec.turnstile.name)
        rule = transaction_rule() if "django" in sys.modules and held.stops_thread else None
        gathering = several.Gathering(session, self._specs, Lease)
        try:
            if rule is not None and rule.is_in_transaction():
                for spec in self._specs:
                    rule.refuse_other_client(session, spec, timeout_s, in_block=in_block)
                with rule.limited_wait(self._options, timeout_s) as limit_s:
                    await gathering.run(limit_s, in_block=in_block, is_try=is_try)
            else:
                await gathering.run(timeout_s, in_block=in_block, is_try=is_try)
            leases = Leases(session, gathering)
            if rule is not None:
                leases._follower = rule.follow_set(gathering.leases, self._specs)  # pyright: ignore[reportPrivateUsage]
            # Each lock is recorded as if it were acquired alone, for reentrant locks and to find waits for oneself.
            for spec, lease in zip(self._specs, gathering.leases, strict=True):
                held.push(spec.key, lease, block)
                lease._watch_threads()  # asyncio only
            if block is not None:
                held.push(several.KEY, leases, block, self)  # the block's entry is the whole set
            if block is not None and self._options.cancel_on_lost:  # asyncio only
                leases._cancel_task_on_lost()
            return leases
        except BaseException:
            gathering.give_up()
            raise

    @override
    async def _enter(self, block: Block) -> Leases:
        return await self._acquire(self._options.timeout_s, block)

    @override
    def _entered_by_hand(self) -> Acquisition:
        return releasing.entered_by_hand(self._client._held_leases, several.KEY, self, names_lock=False)

    @override
    async def _exit(self, entry: Acquisition, error: BaseException | None) -> None:
        lease = cast(Leases, releasing.end_block(entry, several.KEY))  # tools/unasync.py knows a lease by this name
        await lease._exit(lease, error)

    @override
    def __repr__(self) -> str:
        return f"<LockSet {[spec.turnstile.name for spec in self._specs]}>"
