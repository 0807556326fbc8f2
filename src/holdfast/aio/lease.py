"""The leases of the asyncio API."""

from datetime import timedelta
from typing import override

from .._runtime.blocks import Block
from .._util.clock import in_seconds
from ..core.locks import detaching, extending
from ..core.locks import lease as leases
from ..core.locks.sticky import StickyBase
from .managers import Released
from .tasks import AsyncLeaseBase


class Lease(AsyncLeaseBase, Released):
    """The right to hold a lock, a semaphore permit or a group membership. It expires unless it is renewed.

    You get a lease by acquiring a lock. Leaving the lease's ``async with`` block releases it. Until you release it,
    close the client or exit, the lease is renewed in the background, even if you discard this object.

    A lease is *lost* if it ends before you release it, as in a long pause or outage. Check for that with
    `ensure_held` between the steps of your work. A check can be out of date at once, so also send the lease's `token`
    with your writes, to a resource that refuses older tokens.

    **If the holder dies**, others get the lock after the following times. ``liveness_dir`` of `connect` shortens
    them.

    - Redis and PostgreSQL: after ``ttl_s``. With PostgreSQL's ``ends_with_connection``, at once.
    - SQLite: at once, or after ``ttl_s`` if the process is only paused.
    - etcd: after 1.25 times ``ttl_s``, rounded up to whole seconds, and at least 2 seconds.
    - ZooKeeper: after 1.5 times ``ttl_s``, plus 1.5 seconds.
    - Document stores: after ``ttl_s``, or up to 30 seconds later.

    **What stops renewals.** Renewals stop while a C extension or a regular expression holds the GIL. If that can last
    for more than two thirds of ``ttl_s``, raise ``ttl_s``, or connect with ``renewer="process"``. A client that cannot
    keep up with its renewals protects its leases by acquiring no more: ``acquire()`` waits, and eventually raises
    `Unavailable`.

    **How the holder learns of a loss.** The client ends a lease by its own clock, before the engine can pass the lock
    on. It then runs the `on_lost` callbacks, and a client of ``holdfast.aio`` by default cancels the lock's block. A
    request that hangs does not delay this notification. The notification is late if the process is paused or cannot
    start a thread, if other code holds the GIL, or if a hook or log handler blocks. ``is_held`` stays correct
    meanwhile.

    **After a server's pause**, the server may still execute a renewal that has timed out. A lost lease then blocks
    others for another ``ttl_s``. Only a leader's lease is removed sooner, once the leader has had ``stop_s`` seconds
    to stop. Even that lease is left to expire if the client is closed by then, or if the election has
    ``on_unsure="keep_until_deadline"``.
    """

    __slots__ = ()

    _cancels = False  # asyncio only

    @override
    async def release(self) -> None:
        """Release the lease, so that the next waiter gets it. Any task may call this.

        A second call does nothing. Raises `LeaseLost` if the lease was lost before. A reentrant lock becomes free
        when the leases of all its acquisitions are released. A transaction of Django may keep a blocking client's lock
        until its commit: see the option ``transaction`` of `LockOptions`.

        A release does not wait for a replica, so a failover can undo it. The lock then stays taken until it expires
        or you evict it, unless the client still runs and notices the failover or data loss. In that case, the client
        repeats its last 1,024 releases of leases with a ``ttl_s`` of up to 15 seconds, and its last 1,024 of longer
        leases. An idle client checks for a failover once, 5 seconds after it has released a longer lease.
        """
        if self._follower is not None:
            self._follower.before_release(self)
        if self._let_go():
            await self._session.release(self._claim_state)

    async def extend(self, seconds: float | timedelta) -> None:
        """Let a lease with ``renew=False`` or ``max_hold_s`` last for at least ``seconds`` from now.

        Call this after each step of your work, so that a holder that is stuck loses the lock, and one that makes
        progress keeps it. The lease is renewed until the new end, for ``ttl_s`` at a time, so a dead holder blocks
        nobody for longer. The call never shortens a lease, and returns when the engine has confirmed it.

        Raises `LeaseLost` if the lease has ended, and `Unavailable` if the engine does not answer. The renewal is then
        repeated in the background.
        """
        await extending.extend(self._session, (self,), in_seconds(seconds))

    async def detach(self, *, ttl_s: float | timedelta | None = None) -> str:
        """Stop renewing this lease, and return a string with which another process can take it over.

        That process must pass the string to `Client.attach` before the lease expires. With ``ttl_s``, the lease waits
        that many seconds for it, for example in a queue of jobs, and has its own length again once it is attached.
        Acquire the lock with the longest ``ttl_s`` that any of its holders needs, because a receiver can only shorten
        the lease.

        Raises `LeaseLost` if the lease was already lost. Raises `Misuse` if the lock was created with ``sticky=True``,
        because the client keeps such a lease for reuse, or if ``ttl_s`` is shorter than the lease's own. Raises
        `Unsupported` if the engine ties leases to their client's connection or session, as ZooKeeper and PostgreSQL's
        ``ends_with_connection`` do.
        """
        return await detaching.detach(self._session, self, in_seconds(ttl_s))

    async def wait_lost(self, timeout_s: float | timedelta | None = None) -> bool:
        """Wait until the lease is lost, and return True.

        Return False if the lease is released, or if ``timeout_s`` seconds pass first. By default there is no timeout.
        """
        return await leases.wait_lost(
            self._session, self._claim_state, in_seconds(timeout_s), is_released=lambda: bool(self._claim_state.ended)
        )

    @override
    def _begin(self, block: Block) -> None:
        self._session.held_leases.begin_lease_block(self, block)
        self._watch_threads()  # asyncio only
        if self._cancels:  # asyncio only
            self._cancel_task_on_lost()

    @override
    async def _exit(self, _: object, error: BaseException | None) -> None:  # asyncio only
        self._end_block()
        if self._stop_cancelling(error):
            await self._end_cancelled(self.release(), error)
        await super()._exit(self, error)


class StickyLease(StickyBase, Lease):  # pyright: ignore[reportIncompatibleVariableOverride]
    """A lease on a lock with ``sticky=True``, an option that makes the process cache the lock between uses.

    Releasing the lease only puts the lock back into that cache. The process can then acquire it again without
    contacting the engine. The lock is released on the engine when another client wants it.

    - On Redis with or without Sentinel or Cluster, PostgreSQL, SQLite and in memory, a use gets its own fencing token
      when it first reads ``token``. Read it while you hold the lock: a first read after the release raises `Misuse`.
    - On other engines, ``token`` always raises `Misuse`. To reject late writes there, keep the data in a `Cell`.
    - All uses share one lease on the engine, so ``detach()`` raises `Misuse`. After an eviction or data loss, further
      uses can begin until the client's next renewal. Their tokens are below the next client's.
    - The lease is reused while ``ttl_s``, ``renew``, ``max_hold_s`` and ``payload`` stay the same. With
      ``renew=False``, reusing the lease renews it in the background.
    - The tasks of one client never overtake each other. While the first one waits, with any strategy, the lock is
      busy for the others.
    - A client keeps at most 1,024 unused sticky locks, and releases the oldest beyond that.
    """

    __slots__ = ()

    @override
    async def release(self) -> None:
        """End this use of a ``sticky=True`` lock, so that another task of this process can acquire it.

        The lock is released on the engine only if other clients are waiting for it. Otherwise this process keeps it,
        which makes the next acquisition faster.

        A second call does nothing. Raises `LeaseLost` if the lease had already been lost.
        """
        try:
            if self._follower is not None:
                self._follower.before_release(self)
            if not self._let_go():
                return
            claim_state = self._end_use()
            if claim_state is not None:
                await self._session.release(claim_state)
        except BaseException:
            self._give_up()
            raise
        self._claim_state.handle = None
