"""Locks that stay held until the enclosing Django database transaction has ended.

    @lock_until_commit("invoice:{number}")
    def charge(request, number): ...

An ordinary lock is released at the end of its ``with`` block. With ``ATOMIC_REQUESTS`` or an outer ``atomic()``, the
commit comes later than that release. The next holder of the lock could then read the data without the changes.
"""

# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false
from __future__ import annotations

import weakref
from importlib import import_module
from typing import TYPE_CHECKING, Any, Literal, Unpack, overload

from ..._runtime.blocks import Block
from ..._runtime.strands import Strand
from ..._util.messages import get_logger
from ...core.held_leases import Acquisition
from ...core.locks import options as lock_options
from ...core.locks.options import CommonLockOptions, LockOptions
from ...core.session import Session
from ...errors import HoldfastError
from ...sync import Lease
from ...sync.lock import Lock

if TYPE_CHECKING:
    from ...sync.lock import SkippingLock

# Django has no type annotations
_db: Any = import_module("django.db")

log = get_logger("holdfast.django")


@overload
def lock_until_commit(name: str, *, on_busy: Literal["skip"], **options: Unpack[CommonLockOptions]) -> SkippingLock: ...


@overload
def lock_until_commit(name: str, **options: Unpack[LockOptions]) -> Lock: ...


def lock_until_commit(name: str, **options: Unpack[LockOptions]) -> Lock:
    """Return a lock that stays held until the enclosing Django database transaction is committed or rolled back.

    Use it in a ``with`` statement, or as a decorator of a view, a task or any other function. Outside a transaction it
    is released at the end of the block, like any other lock. ``options`` are those of `holdfast.Client.lock`. The lock
    is reentrant by default, because a thread may still hold it from an earlier block in the same transaction.

    If the lease is lost before the end of the block, `LeaseLost` is raised there, and Django
    rolls the transaction back.
    """
    from . import hf

    return LockUntilCommit(hf, lock_options.mutex(hf.capabilities, name, {"reentrant": True, **options}))


class LockUntilCommit(Lock):
    """A lock that is not released at the end of its ``with`` block, but only when the enclosing Django
    database transaction has ended.
    """

    __slots__ = ()

    def _record(self, session: Session, lease: Lease, block: Block | None, asker: Strand | None = None) -> Lease:
        super()._record(session, lease, block, asker)
        if block is not None:
            self._watch_transactions(block.entry)
        return lease

    def _watch_transactions(self, entry: Acquisition) -> None:
        """Register the ``on_commit`` callbacks that tell when the transactions around the ``with`` block end."""
        connections = _in_transaction()
        hold = _Hold(self, entry, len(connections))
        for connection in connections:
            end = _TransactionEnd(hold)
            connection.on_commit(end)
            # Django's `TestCase` never commits, and its tests may count the callbacks.
            if not any(map(_is_of_test_case, connection.atomic_blocks)):
                _Commit.of(connection).ends.add(end)

    def _exit(self, entry: Acquisition, error: BaseException | None) -> None:
        hold = _hold_of(entry)
        if hold is not None and not entry.is_given_back and entry.lease.is_held:
            hold.in_block = False
            return
        if hold is not None:
            hold.lock = None
        super()._exit(entry, error)

    def release_late(self, entry: Acquisition) -> None:
        """Release the lock after the transaction. Log a warning if it may have been lost since the end of its block."""
        try:
            super()._exit(entry, None)
        except HoldfastError as error:
            log.warning(
                "the lock %s may have been lost before the end of the database transaction that it was protecting: %s",
                self._spec.turnstile.address,
                error,
            )


def _in_transaction() -> list[Any]:
    """Return the database connections of this thread that are in a transaction.

    The transactions in which Django's `TestCase` runs each test do not count, because they are never committed.
    """
    return [
        connection
        for connection in _db.connections.all(initialized_only=True)
        if connection.in_atomic_block and not all(map(_is_of_test_case, connection.atomic_blocks))
    ]


def _is_of_test_case(atomic_block: object) -> bool:
    return getattr(atomic_block, "_from_testcase", False)


class _Hold:
    """A countdown that keeps a lock held until ``count`` open Django transactions have ended.

    The attribute ``lock`` becomes None if the lock is released without waiting for them.
    """

    def __init__(self, lock: LockUntilCommit, entry: Acquisition, count: int) -> None:
        self.lock: LockUntilCommit | None = lock
        self.entry = entry
        self.in_block = True
        self._count = count

    def end(self) -> None:
        """Count the end of a transaction. Release the lock after the last one, if its ``with`` block has ended."""
        self._count -= 1
        if not self._count and not self.in_block and self.lock is not None:
            self.lock.release_late(self.entry)


class _TransactionEnd:
    """A callback for Django's ``on_commit`` that also runs after a rollback.

    Django has no rollback hook. However, it discards the ``on_commit`` callbacks when their transaction or savepoint is
    rolled back. Python then deletes this object, and its ``__del__`` runs the callback.
    """

    def __init__(self, hold: _Hold) -> None:
        self.hold: _Hold | None = hold

    def __call__(self) -> None:
        hold, self.hold = self.hold, None
        if hold is not None:
            hold.end()

    __del__ = __call__


class _Commit:
    """A Django ``on_commit`` callback that releases the locks of a transaction.

    It runs before all other callbacks, so they find the locks already released. This also ensures that no lock stays
    held if one of them raises an error, which makes Django skip the rest.
    """

    def __init__(self) -> None:
        self.ends: weakref.WeakSet[_TransactionEnd] = weakref.WeakSet()

    @classmethod
    def of(cls, connection: Any) -> _Commit:
        """Return the callback of the current transaction, and register it if it is new."""
        first = connection.run_on_commit[0][1]
        if not isinstance(first, cls):
            first = cls()
            # The empty set of savepoints keeps Django from discarding the callback when one is rolled back.
            connection.run_on_commit.insert(0, (set(), first, False))
        return first

    def __call__(self) -> None:
        for end in list(self.ends):
            end()


def _hold_of(entry: Acquisition) -> _Hold | None:
    """Return the hold of a ``with`` block that began in a transaction which is still open, or None."""
    for connection in _in_transaction():
        for _, function, *_ in reversed(connection.run_on_commit):
            hold = function.hold if isinstance(function, _TransactionEnd) else None
            if hold is not None and hold.entry is entry:
                return hold
    return None
