"""Records which locks each thread or task holds.

Several threads may share one lock object, so these records are kept per thread or task instead.

A lock taken with `acquire` stays held until it is released or lost, or until its client is closed. Neither garbage
collection of its lease object nor the end of its thread or task releases it.
"""

from __future__ import annotations

import weakref
from contextlib import AbstractContextManager
from typing import Any

from ..messages import get_logger
from ..model import NEVER_S, Signal
from ..runtime import Runtime
from .claim_state import ClaimState

log = get_logger("holdfast.session")

REMEMBERED = 16
"""How many ended leases a thread or task remembers, so that a late `Lock.release` can say how the lease ended."""


class Acquisition:
    """One successful acquire of a lock by a thread or task."""

    __slots__ = ("block", "entered_with", "lease")

    def __init__(self, lease: Any, block: object) -> None:
        # `lease` is set to None if the application releases the lock before its ``with`` block exits.
        self.lease = self.entered_with = lease
        # If the lock was acquired by `with my_lock:`, then `block` is the object `my_lock`. If it was acquired by
        # `acquire()`, then `block` is None.
        self.block = block


class UnscopedAcquisition(Acquisition):
    """The record of a lock that was acquired by calling ``acquire()``, rather than by entering a ``with`` block."""

    __slots__ = ("claim_state", "holder", "key")

    def __init__(self, holder: LeaseHolder, key: str, lease: Any) -> None:
        self.lease = lease
        self.block = self.entered_with = None
        self.holder = holder
        self.key = key
        self.claim_state = lease._claim_state

    def post(self, signal: Signal) -> None:
        """Handle ``signal``, a notification about the lease on this lock. If the lease has ended, remove the lock from
        its owner's list of held locks.
        """
        if self.claim_state.ended:
            self.holder.forget(self)


class LeaseHolder:
    """One thread or task in its role as a lock holder, with a record of the locks that it holds."""

    __slots__ = ("_everyone", "_mutex", "ended", "held", "is_gone", "local_values")

    def __init__(self, mutex: AbstractContextManager[object], everyone: set[LeaseHolder]) -> None:
        # Maps each lock's key to the acquisitions of that lock that have not been released yet, oldest first.
        self.held: dict[str, list[Acquisition]] = {}
        # Remembers locks that are no longer held, by key. The value is None if the lock was released. If the lock was
        # lost, the value is the lost lease.
        self.ended: dict[str, Any] = {}
        self.is_gone = False
        # For an asyncio task, a weak reference to an object whose `has_ended()` tells us whether the task has
        # finished. None for a thread.
        self.local_values: weakref.ref[Any] | None = None
        self._mutex = mutex  # needed because other threads also update this holder's list of locks
        # Register in the set of all lock holders. That lets another thread release our locks if our own
        # thread exits without doing so.
        self._everyone = everyone
        everyone.add(self)

    def has_ended(self) -> bool:
        """Return whether the thread or task has ended."""
        # An asyncio task can finish long before its task-local storage, `local_values`, is
        # garbage-collected. So check for both.
        if self.is_gone or self.local_values is None:
            return self.is_gone
        local_values = self.local_values()
        return local_values is None or bool(local_values.has_ended())

    def move(self, mutex: AbstractContextManager[object], everyone: set[LeaseHolder]) -> None:
        """Prepare this record of held locks for use in a forked child process. The child needs it to exit any
        ``with lock:`` block that was open during the fork.

        The record joins ``everyone``, the child's set of lock holders, and is protected by the
        child's ``mutex`` from now on.
        """
        # The thread or task that holds these locks runs only in the parent process, so mark it
        # as gone in the forked child.
        self.is_gone = True
        self._mutex = mutex
        self._everyone = everyone
        everyone.add(self)

    def leave(self) -> None:
        """Record that the thread or task that this object tracks has ended. Any locks that it
        still holds count as abandoned.
        """
        self.is_gone = True
        if not self.held:
            self._everyone.discard(self)
            return
        for acquisition in [acquisition for held in list(self.held.values()) for acquisition in held]:
            claim_state = getattr(acquisition.lease, "_claim_state", None)
            if type(claim_state) is ClaimState:
                claim_state.observer = AbandonedLeaseWatch()
            elif claim_state is not None:
                # A thread or task has ended without releasing this lock, so warn if other clients wait for
                # it. The lock has `sticky=True`, so one lease serves many acquisitions. Watch only the
                # acquisition that was never released.
                claim_state.abandoned_watch = AbandonedLeaseWatch()

    def add(self, key: str, new: Acquisition) -> None:
        """Record that the running thread or task has acquired a lock."""
        if key not in self.held:
            # Only the running thread or task adds keys here, so no mutex is needed.
            self.held[key] = [new]
            return
        with self._mutex:
            self.held.setdefault(key, []).append(new)

    def top(self, key: str, block: object = None) -> Acquisition | None:
        """Return this thread's or task's latest unreleased acquisition of the lock ``key``, or None.

        If ``block`` is given, it is the lock object of a ``with`` statement. Only acquisitions made by
        ``with block:`` are then considered.
        """
        for acquisition in reversed(self.held.get(key, ())):
            if acquisition.lease is not None if block is None else acquisition.block is block:
                return acquisition
        return None

    def take_out(self, key: str, block: object) -> tuple[Any, bool]:
        """Record one release of the lock ``key`` by this thread or task. Raises KeyError if it does not hold the lock.

        Return ``(lease, must_release)``. A reentrant lock must be released on the server only at its outermost release.
        """
        with self._mutex:
            if block is None and key not in self.held:
                lost = self.ended.pop(key)
                return lost, lost is not None
            found = self.top(key, block)
            if found is not None and found.lease is None:
                # Inside `with lock:`, the application called `lock.release()` by hand, and the block is now ending. If
                # it also called `lock.acquire()` afterwards, release that new lease instead.
                self._remove(key, found)
                found = next((one for one in reversed(self.held.get(key, ())) if one.block is None), None)
            if found is None:
                raise KeyError(key)
            lease = found.lease
            if block is None and found.block is not None:
                found.lease = None
            else:
                self._remove(key, found)
            return lease, all(one.lease is not lease for one in self.held.get(key, ()))

    def forget(self, over: UnscopedAcquisition) -> None:
        with self._mutex:
            if over in self.held.get(over.key, ()):
                self._remove(over.key, over)
                self.ended[over.key] = over.lease if over.claim_state.ended == "lost" else None
                if len(self.ended) > REMEMBERED:
                    self.ended.pop(next(iter(self.ended)), None)

    def _remove(self, key: str, old: Acquisition) -> None:
        held = self.held[key]
        held.remove(old)
        if not held:
            del self.held[key]
            if self.is_gone and not self.held:
                self._everyone.discard(self)
        if type(old) is UnscopedAcquisition and old in old.claim_state.end_mailboxes:
            old.claim_state.end_mailboxes.remove(old)


class AbandonedLeaseWatch:
    """An observer that logs a warning when other clients wait for an abandoned lock.

    A lock is abandoned if the thread or task that holds it has ended without releasing it. The warning comes once
    the other clients have waited for the length of the lock's TTL.
    """

    __slots__ = ("_wanted_at",)

    def __init__(self) -> None:
        self._wanted_at = 0.0

    def on_wanted(self, claim_state: ClaimState) -> None:
        """Log a warning if other clients have waited for the lock for a long time."""
        if not self._wanted_at:
            self._wanted_at = claim_state.deadline
        elif claim_state.deadline >= self._wanted_at + claim_state.claim.ttl_s:
            self._wanted_at = NEVER_S
            log.warning(
                "others wait for %s, but the thread or task that holds it has ended without releasing it: "
                "call the lock's release() from another thread or task of this process",
                claim_state.turnstile.address,
            )

    def may_release(self, claim_state: ClaimState) -> bool:
        """Return whether the client may automatically release a lock whose thread has exited. The answer is always no,
        because another thread may still be using the lock.
        """
        return False

    def on_ended(self, claim_state: ClaimState) -> None:
        """Do nothing. This callback runs when a lock's lease ends, and there is nothing to clean up."""


class OwnerLifetime:
    """An object that notices the end of the thread or task that created it."""

    __slots__ = ("_holder",)

    def __init__(self, holder: LeaseHolder) -> None:
        self._holder = holder

    def __del__(self) -> None:
        # Python deletes this object when its thread or task ends. Tell the `LeaseHolder`, which tracks the
        # locks of that thread or task.
        self._holder.leave()


class HeldLeases:
    """A client's record of which locks are held by which thread or task."""

    # In the methods of this class, the argument `key` is a string that identifies a lock.

    def __init__(self, runtime: Runtime) -> None:
        self._local_values = runtime.local_values
        self._mutex = runtime.mutex()
        self._everyone: set[LeaseHolder] = set()
        self._inherited: list[LeaseHolder] = []

    def _own(self) -> LeaseHolder:
        """Return the locks that the running thread or task holds."""
        local_values = self._local_values()
        holder: LeaseHolder | None = local_values.get(LeaseHolder)
        if holder is None:
            holder = LeaseHolder(self._mutex, self._everyone)
            if hasattr(local_values, "has_ended"):
                holder.local_values = weakref.ref(local_values)
            local_values[OwnerLifetime] = OwnerLifetime(holder)
            local_values[LeaseHolder] = holder
        return holder

    def has(self, key: str) -> bool:
        """Return whether the running thread or task holds the lock ``key``."""
        # Inside a `with lock:` block this is always True, even if the lock has been lost or released in the meantime.
        return key in self._own().held

    def depth(self, key: str) -> int:
        """Return how many nested ``with`` blocks of the lock ``key`` the current thread or task is inside."""
        return sum(acquisition.block is not None for acquisition in self._own().held.get(key, ()))

    def top(self, key: str) -> Any:
        """Return the lease with which the current thread or task holds the lock ``key``, or None. If it has
        several, return the newest.
        """
        found = self._own().top(key)
        return found and found.lease

    def any_held(self) -> bool:
        """Return whether the running thread or task holds any lock."""
        holder = self._local_values().get(LeaseHolder)
        return holder is not None and bool(holder.held)

    def leases(self, key: str) -> list[Any]:
        """Return the leases that the current thread or task holds on the lock identified by ``key``."""
        # Leases that were lost, or that are about to be released in the background, are left out.
        held = self._own().held.get(key)
        if held is None:
            return []
        return [one.lease for one in held if one.lease is not None and one.lease.is_held and not one.lease._is_ending]

    def push(self, key: str, lease: Any, block: object = None) -> None:
        """Record that the running thread or task has acquired the lock ``key``, and holds it with ``lease``.

        If a ``with`` statement acquired the lock, ``block`` is the lock object in that statement. Otherwise it is None.
        """
        own = self._own()
        if block is not None and key not in own.held and not own.ended:
            # Only the current thread or task adds entries to its own `held` dict, so no mutex is needed.
            own.held[key] = [Acquisition(lease, block)]
            return
        if own.ended:
            own.ended.pop(key, None)
        if block is not None or not hasattr(lease, "_claim_state"):
            # Record the lock as held until it is released, even if its lease expires first. A `with`
            # block needs the record when it exits. A lease without `_claim_state` does not report its
            # expiry, so it is treated the same.
            own.add(key, Acquisition(lease, block))
            return
        # Record that the caller holds the lock. The application may never call `release()`, so also register a listener
        # that deletes the record when the lease ends.
        new = UnscopedAcquisition(own, key, lease)
        own.add(key, new)
        new.claim_state.end_mailboxes.append(new)
        if new.claim_state.ended:
            # If the lease ended before we subscribed just above, no notification will come. So record now that
            # the lock is no longer held.
            own.forget(new)

    def pop(self, key: str, block: object = None) -> tuple[Any, bool]:
        """Record one release of the lock ``key`` by the current thread or task. Raises KeyError if
        it does not hold the lock.

        ``block`` is the lock object of the ``with`` statement that is ending, or None for a call of ``release()``.

        Return ``(lease, must_release)``. For a reentrant lock, ``must_release`` is true only at the outermost release.
        """
        own = self._own()
        held = own.held.get(key)
        if held is not None and len(held) == 1 and held[0].block is block is not None and held[0].lease is not None:
            # Fast path: the caller acquired this lock just once, in the `with` block that is now exiting. Other threads
            # do not modify such an entry, so no mutex is needed.
            del own.held[key]
            return held[0].lease, True
        if block is None:
            if key not in own.held and key not in own.ended:
                # The caller does not hold this lock. But it is allowed to release a lock that a finished thread or task
                # left behind, so look for one.
                own = next((one for one in list(self._everyone) if one.top(key) and one.has_ended()), own)
        elif own.top(key, block) is None:
            # A ``with`` block inside a generator can be entered in one thread and exited in another. Find
            # the thread that entered it.
            own = next((one for one in list(self._everyone) if one.top(key, block)), own)
        return own.take_out(key, block)

    def not_released_by(self, key: str, block: object) -> Any:
        """Return the lease with which the ``with`` statement of ``block`` began, if its end will not release that.

        That is so if it was released by hand, or if an ``acquire()`` still holds it. Return None otherwise, and also
        if an outer block began with the same lease.
        """
        own = self._own()
        found = own.top(key, block)
        if found is None or (found.lease is not None and len(own.held[key]) == 1):
            return None
        others = [one for one in own.held[key] if one is not found]
        if any(one.block is not None and one.entered_with is found.entered_with for one in others):
            return None
        is_kept = found.lease is None or any(one.lease is found.lease for one in others)
        return found.entered_with if is_kept else None

    def to_inherit(self) -> list[LeaseHolder]:
        """Return the lock bookkeeping to pass on to a forked child process.

        The child needs it if the fork happens inside ``with lock:``. It covers the current thread's locks, and those
        that this process inherited from its own parent.
        """
        return [self._own(), *self._inherited]

    def inherit(self, holders: list[LeaseHolder]) -> None:
        """After a fork, record which locks the parent holds, so that the child can exit ``with``
        blocks that the parent entered.
        """
        # The parent process still owns its distributed locks. The forked child only keeps the records of them, in order
        # to exit any `with lock:` block that was open during the fork.
        self._inherited = holders
        for holder in holders:
            holder.move(self._mutex, self._everyone)
