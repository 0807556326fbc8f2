"""The API for asyncio and trio. `holdfast.sync`, the blocking API, is generated from it and has the same names.

### Event loops

**Close a client before its event loop ends.** A client renews each lease on the loop that acquired it. If that loop
ends first, its leases are left to expire. On trio, and with PostgreSQL's ``ends_with_connection``, they end together
with the loop. Use the blocking client if a lease must outlive its loop, such as the loop of an ``async_to_sync`` call.

**Do not block the loop.** That stops the renewals, and delays the callbacks and the cancellation after a lease is lost.
Connecting takes many iterations of the loop, so a first call can raise `Unavailable` if each iteration is slow.

Cancelling all tasks of a loop also stops the renewals, until the next acquisition. A holder whose lease expires
meanwhile is still notified.

A task may call `Lock.release` for a lock that its thread has acquired outside any task.

### Threads under a lock

A cancellation does not stop a thread. So if a block ends while a thread still works whose wait was cancelled, the lock
stays held and renewed until that thread has ended. That holds for ``asyncio.to_thread``, ``run_in_executor`` and
Django's ``sync_to_async``, also in the tasks that the block has started, and for every kind of lease.

The block itself ends at once, and its lease reads as released. If the task asks for the lock again, it waits like any
other caller. `Lease.release` also keeps the lock if the holder's task is being cancelled.

- A thread that hangs keeps its lock, and a warning is logged after 10 seconds. Set ``max_hold_s`` to limit that, or
  call `Lease.release` after your own timeout.
- A leadership, partition or membership is not kept for a thread that the holder's own timeout has abandoned. The same
  goes for a task group of the holder, unless one of the group's tasks has failed and that error ends the holder's work.
- Once the event loop has ended or the client is closed, the lease is no longer renewed, and expires.
- Nothing is kept for work that was not cancelled, such as a task behind ``asyncio.shield``, or for a thread that
  you start in another way, such as behind ``asyncio.wrap_future`` or with trio's ``abandon_on_cancel``.

To see these calls, holdfast wraps the method ``run_in_executor`` of each event loop on which a lease is acquired.

### Closing a client

``aclose()`` cancels the ``async with lock`` blocks of other tasks. If the connection has to stay open for a holder or
its thread, ``asyncio.run`` waits until the connection is closed before it returns.

Threads with their own event loops can share a client, and each can close it on its own loop. Other loops that are still
working keep their leases, provided that the closing loop has used the client or is leaving ``async with client``. Each
of those loops closes its part of the client when it calls ``aclose()``, or when its tasks have ended. To end the leases
of all loops, close the client on a new loop: ``asyncio.run(client.aclose())``.

### Blocks that end out of order

A block may end out of order or in another task, as with ``AsyncExitStack``. A lost lease cancels the task that entered
the block. On trio, wrap a generator that holds a lock in ``contextlib.aclosing``. trio raises ``RuntimeError`` if the
cancellation leaves an enclosing cancel scope or nursery while the block is open.

### Cancellation with trio and anyio

A cancelled task first finishes the request that it has sent, which can take up to 2.5 s if the server is silent.
With anyio on asyncio, use ``anyio.CancelScope(shield=True)`` to close a client inside a cancelled scope.

### SIGTERM with trio

Do not use ``handle_sigterm`` with trio. If the handler interrupts the event loop, trio abandons its tasks without any
clean-up, and their leases are left to expire. Instead, receive the signal with ``trio.open_signal_receiver``, and
cancel your nursery.
"""

from typing import TYPE_CHECKING

# Generated from tools/public_names.py: change that file, then run `make blocking`.
_NAMES = {
    "batched": "Batched",
    "both": "Both",
    "cell": "Cell OpenCell",
    "client": "Client connect",
    "election": "Election Leadership",
    "group": "Group Health MemberLease",
    "lease": "Lease StickyLease",
    "lock": "Lock RWLock",
    "lock_set": "Leases LockSet",
    "once": "Once OncePer",
    "parties": "Barrier Latch WorkerId",
    "partitions": "PartitionLease Partitions Share",
    "rate_limit": "RateLimit",
    "router": "Router",
    ".store.client.aio": "ShardedStore",
}
if TYPE_CHECKING:
    from ..store.client.aio import ShardedStore as ShardedStore
    from .batched import Batched as Batched
    from .both import Both as Both
    from .cell import Cell as Cell
    from .cell import OpenCell as OpenCell
    from .client import Client as Client
    from .client import connect as connect
    from .election import Election as Election
    from .election import Leadership as Leadership
    from .group import Group as Group
    from .group import Health as Health
    from .group import MemberLease as MemberLease
    from .lease import Lease as Lease
    from .lease import StickyLease as StickyLease
    from .lock import Lock as Lock
    from .lock import RWLock as RWLock
    from .lock_set import Leases as Leases
    from .lock_set import LockSet as LockSet
    from .once import Once as Once
    from .once import OncePer as OncePer
    from .parties import Barrier as Barrier
    from .parties import Latch as Latch
    from .parties import WorkerId as WorkerId
    from .partitions import PartitionLease as PartitionLease
    from .partitions import Partitions as Partitions
    from .partitions import Share as Share
    from .rate_limit import RateLimit as RateLimit
    from .router import Router as Router
# End of the generated names.

if not TYPE_CHECKING:
    from .._lazy_imports import load_on_demand

    # Loaded at once, so that it does not hold up an event loop.
    try:
        from .client import Client as Client
        from .client import connect as connect
    except RuntimeError:
        # Python 3.14 reports a deadlock if another thread has begun to import that module, and waits for this package.
        # That thread loads it next. Any other error comes again at the first use of a name.
        pass

    load_on_demand(globals(), _NAMES)
