"""Helps a running system migrate from another library's lock to a holdfast lock, by holding both locks at once."""

# pyright: reportPrivateUsage=false

from collections.abc import Coroutine
from datetime import timedelta
from typing import Any, cast, override

from .._clients import foreign_locks
from .._runtime.blocks import Block
from .._util.clock import in_seconds
from ..core.locks import both
from ..core.ownership import releasing
from ..core.ownership.held_leases import Acquisition
from ..errors import Misuse
from . import tasks  # asyncio only
from .lease import Lease
from .lock import Lock
from .managers import Acquired


class Both(Acquired[Lease, Acquisition]):
    """A pair of locks that are acquired and released together: ``old`` from another library, and ``new`` from holdfast.

    A holdfast lock does not exclude another library's lock, even of the same name. So migrate a running system in three
    steps. Version 1 of your program uses the old lock, version 2 uses `Both`, and version 3 uses the new lock. Deploy
    each version only when every process runs the previous one, and roll back in reverse order. Two versions that run
    side by side then always have a lock in common. See docs/migrating.md.

    The old lock is acquired first and released last. If either lock is lost, the block ends with `LeaseLost`.

    - **The old lock is not renewed.** Unless its own library renews it, its expiry must outlast your work.
    - ``old`` may be a lock of redis-py, python-redis-lock, kazoo or tooz, or behave like ``threading.Lock``. Another
      holdfast lock works too, to rename a lock or move it to another engine. ``holdfast.aio.Both`` takes the
      asynchronous locks of redis-py and holdfast.
    - If several tasks share the pair, pass a function that creates the old lock as ``old``. `acquire` calls that
      function each time. Always do so with python-redis-lock, which also waits in whole seconds, and so can exceed
      ``timeout_s`` by a second.
    - `release` frees both locks, but the lease's own ``release()`` frees only the new lock.
    - The pair cannot be used as a decorator.
    """

    __slots__ = ("__dict__", "_new", "_old")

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

    async def acquire(self, timeout_s: float | timedelta | None = None) -> Lease:
        """Acquire both locks, first ``old`` (from another library) and then ``new`` (holdfast's), and
        return the lease of ``new``.

        Wait at most ``timeout_s`` seconds in total; the default is the ``timeout_s`` option of the
        holdfast lock. Raises `AcquireTimeout`, `Unavailable`, or whatever acquiring ``old`` raises. After
        an error, neither lock is held.
        """
        lease: Lease = await both.wait(self._new, self._old_lease(), in_seconds(timeout_s))
        return lease

    async def try_acquire(self) -> Lease | None:
        """Acquire both locks if they are free now.

        Return the lease of the holdfast lock, or None if either lock is taken.
        """
        new = self._new
        lease: Lease | None = await both.acquire(new, self._old_lease(), lambda _: new.try_acquire(), 0)
        return lease

    def _old_lease(self) -> both.ForeignLease:
        return foreign_locks.adapter_for(self._old, on_tasks=True)

    def _begin_release(self) -> Coroutine[Any, Any, None]:  # asyncio only
        pair: both.PairedLease[Lease] = both.settle(self._new)
        return both.release(pair, pair.lease.release)

    @tasks.begins_at_call(_begin_release)
    async def release(self) -> None:
        """Release the holdfast lock, and then the old one.

        If the current task acquired them several times, only the latest acquisition is undone. Raises `Misuse` if the
        task does not hold them, and `LeaseLost` if one of them was already lost.
        """
        pair: both.PairedLease[Lease] = both.settle(self._new)
        await both.release(pair, pair.lease.release)

    @override
    async def _enter(self, block: Block) -> Lease:
        lease: Lease = await both.wait(self._new, self._old_lease(), None, block=block, manager=self)
        if self._new._spec.cancel_on_lost:  # asyncio only
            lease._cancel_task_on_lost()
        return lease

    @override
    def _entered_by_hand(self) -> Acquisition:
        key, _ = both.key_and_name(self._new._spec)
        return releasing.entered_by_hand(self._new._client._held_leases, key, self)

    @override
    async def _exit(self, entry: Acquisition, error: BaseException | None) -> None:
        if entry.is_release_counted:  # asyncio only
            lease = cast("both.PairedLease[Lease]", entry.lease).lease
            if lease._stop_cancelling(error):
                await lease._end_cancelled(self._exit(entry, error), error)
        _, name = both.key_and_name(self._new._spec)
        pair = cast("both.PairedLease[Lease]", releasing.end_block(entry, name))
        await both.release(pair, lambda: pair.lease._exit(None, error), error)

    @override
    def __repr__(self) -> str:
        return f"<Both {self._old!r} and {self._new!r}>"
