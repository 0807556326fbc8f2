"""Remembers each thread's or task's own acquisition.

redis-py keeps one token for all tasks that share a lock object, and with ``thread_local=False`` for all threads. A
holder whose lock has expired would find its successor's tokens there. It would pass every fence, and release or extend
the successor's lock.
"""

import weakref
from contextvars import ContextVar

MOST_GRANTS = 100
"""How many unreleased locks a thread or task remembers. Each acquisition copies the list."""


class Grant:
    """The fencing token of one acquisition. It keeps neither the lock object nor its renewals alive."""

    def __init__(self, lock: object, fencing_token: int | None) -> None:
        self.lock = weakref.ref(lock)
        self.fencing_token = fencing_token
        self.is_released = False
        self.is_superseded = False
        """Whether a later acquisition has taken its place in the lock object."""


_grants = ContextVar[tuple[Grant, ...]]("holdfast_redis_lock_grants", default=())


def remember(lock: object, fencing_token: int | None) -> Grant:
    """Note an acquisition for the calling thread or task, and for the tasks that it starts."""
    others: list[Grant] = []
    for earlier in _grants.get():
        earlier_lock = earlier.lock()
        is_of_other_lock = earlier_lock is not None and earlier_lock is not lock
        if is_of_other_lock and not earlier.is_released:
            others.append(earlier)
    grant = Grant(lock, fencing_token)
    _grants.set((grant, *others)[:MOST_GRANTS])
    return grant


def of_caller(lock: object) -> Grant | None:
    """Return the calling thread's or task's own acquisition of ``lock``, unless it is released."""
    for grant in _grants.get():
        if grant.lock() is lock and not grant.is_released:
            return grant
    return None
