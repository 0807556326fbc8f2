"""Locks that are held until the database transaction around them has ended.

    @lock_until_commit("invoice:{number}")
    def charge(request, number): ...

Other locks end with their block. With ``ATOMIC_REQUESTS`` or in an outer ``atomic()``, the changes are committed after
that, so the next holder of the lock would not see them.
"""

# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false
from __future__ import annotations

import weakref
from importlib import import_module
from types import TracebackType
from typing import TYPE_CHECKING, Any, Literal, Unpack, overload

from ...core.locks import options as lock_options
from ...core.locks.options import CommonLockOptions, LockOptions
from ...core.session import Session
from ...errors import HoldfastError
from ...messages import get_logger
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
    """Return a lock that is held until the transaction around it is committed or rolled back.

    Use it by ``with`` or as a decorator of a view, a task or any other function. Outside of a transaction it is
    released at the end of the block, like every lock. ``options`` are those of `holdfast.Client.lock`. The same thread
    can acquire the lock again, because it may still hold the lock for the same transaction.

    If the lease is lost before the end of the block, `LeaseLost` is raised there, and Django rolls the transaction
    back.
    """
    from . import hf

    return LockUntilCommit(hf, lock_options.mutex(hf.capabilities, name, {"reentrant": True, **options}))


class LockUntilCommit(Lock):
    """A lock whose ``with`` block keeps it until the transaction around the block has ended."""

    __slots__ = ()

    def _acquire(self, session: Session, timeout_s: float | None, block: Lock | None = None) -> Lease:
        lease = super()._acquire(session, timeout_s, block)
        self._watch_transactions(block)
        return lease

    def _try(self, block: Lock | None = None) -> Lease | None:
        lease = super()._try(block)
        self._watch_transactions(block if lease is not None else None)
        return lease

    def _watch_transactions(self, block: Lock | None) -> None:
        """Ask Django to report the end of the transactions around a ``with`` block that begins now."""
        connections = _in_transaction() if block is not None else []
        hold = _Hold(self, len(connections))
        for connection in connections:
            end = _TransactionEnd(hold)
            connection.on_commit(end)
            # In a `TestCase`, Django counts the functions for `on_commit`, and calls none of them.
            if not any(map(_is_of_test_case, connection.atomic_blocks)):
                _Commit.of(connection).ends.add(end)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        hold = _hold_of(self)
        lease = self._client.session.held_leases.top(self._spec.key)
        if hold is not None and lease is not None and lease.is_held:
            hold.in_block = False
            return
        if hold is not None:
            hold.lock = None
        super().__exit__(kind, error, trace)

    def release_late(self) -> None:
        """Release the lock after the end of its block. Log a warning if it was lost before."""
        try:
            super().__exit__(None, None, None)
        except HoldfastError as error:
            log.warning("%s was not held until the end of a transaction: %s", self._spec.turnstile.address, error)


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
    """One acquisition of a lock in the transactions of ``count`` connections. ``lock`` is None if it was released."""

    def __init__(self, lock: LockUntilCommit, count: int) -> None:
        self.lock: LockUntilCommit | None = lock
        self.in_block = True
        self._count = count

    def end(self) -> None:
        """Release the lock if this is the end of the last transaction."""
        self._count -= 1
        if not self._count and not self.in_block and self.lock is not None:
            self.lock.release_late()


class _TransactionEnd:
    """A function for ``on_commit`` that is also called after a rollback.

    Django has no hook for that. But it throws the functions for ``on_commit`` away when their transaction or savepoint
    was rolled back, and then Python deletes this object.
    """

    def __init__(self, hold: _Hold) -> None:
        self.hold: _Hold | None = hold

    def __call__(self) -> None:
        hold, self.hold = self.hold, None
        if hold is not None:
            hold.end()

    __del__ = __call__


class _Commit:
    """The first function for ``on_commit`` of a transaction, which releases its locks.

    So the other functions find the locks released. And if one of them raises an error, after which Django calls no
    further ones, no lock stays held.
    """

    def __init__(self) -> None:
        self.ends: weakref.WeakSet[_TransactionEnd] = weakref.WeakSet()

    @classmethod
    def of(cls, connection: Any) -> _Commit:
        """Return this function of the connection's transaction, and register it at the first call."""
        first = connection.run_on_commit[0][1]
        if not isinstance(first, cls):
            first = cls()
            connection.run_on_commit.insert(0, (set(), first, False))  # It belongs to no savepoint.
        return first

    def __call__(self) -> None:
        for end in list(self.ends):
            end()


def _hold_of(lock: Lock) -> _Hold | None:
    """Return the innermost acquisition of a lock whose block and transaction have not ended, or None."""
    for connection in _in_transaction():
        for _, function, *_ in reversed(connection.run_on_commit):
            hold = function.hold if isinstance(function, _TransactionEnd) else None
            if hold is not None and hold.lock is lock and hold.in_block:
                return hold
    return None
