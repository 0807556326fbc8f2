"""Records which locks each thread or task holds. Lock objects cannot store this, because threads may share them.

A lease returned by `acquire` stays held until it is released or lost, or until its client is closed. It stays held even
if the lease object is garbage-collected, or if its thread or task ends.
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

    # If the lock was acquired by a `with` statement, `block` is the lock object of that statement. After a
    # plain `acquire`, it is None.

    __slots__ = ("block", "lease")

    def __init__(self, lease: Any, block: object) -> None:
        self.lease = lease  # None if the lock was released inside its ``with`` block
        self.block = block


class UnscopedAcquisition(Acquisition):
    """The record of a lock that was acquired by calling ``acquire()``, rather than by entering a ``with`` block."""

    __slots__ = ("claim_state", "holder", "key")

    def __init__(self, holder: LeaseHolder, key: str, lease: Any) -> None:
        self.lease = lease
        self.block = None
        self.holder = holder
        self.key = key
        self.claim_state = lease._claim_state

    def post(self, signal: Signal) -> None:
        """Stop counting the lock as held if its lease has ended. This is called for each
        notification about the lease.
        """
        if self.claim_state.ended:
            self.holder.forget(self)


class LeaseHolder:
    """The locks that one thread or task holds."""

    __slots__ = ("_everyone", "_mutex", "ended", "held", "is_gone", "local_values")

    def __init__(self, mutex: AbstractContextManager[object], everyone: set[LeaseHolder]) -> None:
        # Maps a lock's key to the unreleased acquisitions of that lock, oldest first.
        self.held: dict[str, list[Acquisition]] = {}
        # Maps a lock's key to the outcome of a lease that has ended. A lost lease is stored itself, and a
        # released lease is stored as None.
        self.ended: dict[str, Any] = {}
        self.is_gone = False
        # For an asyncio task, this is a weak reference to the task-local storage, whose `has_ended()` method says
        # whether the task has finished. For a thread, it stays None.
        self.local_values: weakref.ref[Any] | None = None
        self._mutex = mutex  # Other threads change this object too, for example when they notice that a lease was lost.
        # `everyone` is the client's set of all `LeaseHolder` objects: one for each thread or task that holds leases,
        # even if that thread or task has since ended.
        self._everyone = everyone
        everyone.add(self)

    def has_ended(self) -> bool:
        """Return whether the thread or task has ended."""
        # A finished task counts as ended even if something still refers to it.
        if self.is_gone or self.local_values is None:
            return self.is_gone
        local_values = self.local_values()
        return local_values is None or bool(local_values.has_ended())

    def move(self, mutex: AbstractContextManager[object], everyone: set[LeaseHolder]) -> None:
        """Carry this record of a thread's or task's locks over into a forked child process.

        The child needs the record to exit ``with`` blocks that the parent entered. ``mutex`` is the child's mutex, and
        ``everyone`` is the child's set of all such records.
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
                # This is a sticky lock: the client reuses one lease for many acquisitions. Here `claim_state` is a
                # `StickyUse`, which represents just one of them.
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
        """Return this thread's or task's most recent unreleased acquisition of the lock ``key``, or None.

        If ``block`` is a lock object, look instead for the acquisition made by a ``with`` statement on that object.
        """
        for acquisition in reversed(self.held.get(key, ())):
            if acquisition.lease is not None if block is None else acquisition.block is block:
                return acquisition
        return None

    def take_out(self, key: str, block: object) -> tuple[Any, bool]:
        """Remove one acquisition of the lock ``key`` from this thread's or task's records.
        Nothing is sent to the server.

        When a ``with`` statement ends, ``block`` is its lock object, and that statement's acquisition is removed. If
        ``block`` is None, the most recent acquisition is removed.

        Return ``(lease, must_release)``. ``must_release`` is False if, for example, an outer acquisition of a reentrant
        lock still uses the lease. Raises KeyError if there is no such acquisition.
        """
        with self._mutex:
            if block is None and key not in self.held:
                lost = self.ended.pop(key)
                return lost, lost is not None
            found = self.top(key, block)
            if found is not None and found.lease is None:
                # The caller has already released the lock explicitly inside its ``with`` block. If it then called
                # `acquire()` again, that later acquisition is the one to release now.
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
    """An observer of a lock whose holder, a thread or task, ended without releasing it. It logs a warning if other
    clients wait for the lock.
    """

    # The warning is logged once the other clients have waited for one full lease length (`ttl_s` seconds).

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
                "others wait for %s, but its holder, a thread or task of this process, has ended without "
                "releasing it: call release() on either the lease or the lock",
                claim_state.turnstile.address,
            )

    def may_release(self, claim_state: ClaimState) -> bool:
        """Return False: a lock is never released automatically just because the thread or task
        that acquired it has ended.

        That thread may have passed the lease to another thread, which still relies on it.
        """
        return False

    def on_ended(self, claim_state: ClaimState) -> None:
        """Do nothing. Once a lease has ended it blocks no other client, so there is nothing to warn about."""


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
        # The lock counts as held until its `with` block ends, even if it was lost or released before.
        return key in self._own().held

    def depth(self, key: str) -> int:
        """Return how many nested ``with`` blocks of the lock ``key`` the current thread or task is inside."""
        return sum(acquisition.block is not None for acquisition in self._own().held.get(key, ()))

    def top(self, key: str) -> Any:
        """Return the lease from the current thread's or task's most recent unreleased acquisition of
        the lock ``key``, or None.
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
        # In two cases the record is not removed automatically when the lease ends. A `with` block needs its
        # record until the block exits. And a pair of locks acquired through `Both` has no `_claim_state`
        # that could report the end.
        if block is not None or not hasattr(lease, "_claim_state"):
            own.add(key, Acquisition(lease, block))
            return
        new = UnscopedAcquisition(own, key, lease)
        own.add(key, new)
        new.claim_state.end_mailboxes.append(new)
        if new.claim_state.ended:
            # The lease ended before we had registered to be told about its end. That notification may never come, so
            # remove the record `new` ourselves.
            own.forget(new)

    def pop(self, key: str, block: object = None) -> tuple[Any, bool]:
        """Remove the record of the latest acquisition of the lock ``key`` by the current thread or task."""
        # Returns the lease, and whether the caller has to release it. If `block` (a lock object) is given,
        # the acquisition made by `with block:` is removed instead of the latest one. Raises KeyError if
        # there is no such acquisition.
        own = self._own()
        held = own.held.get(key)
        if held is not None and len(held) == 1 and held[0].block is block is not None and held[0].lease is not None:
            # This is the fast path for leaving a ``with`` block. No other thread changes this
            # entry, so no mutex is needed.
            del own.held[key]
            return held[0].lease, True
        if block is None:
            if key not in own.held and key not in own.ended:
                # The caller does not hold this lock. But it is allowed to release a lock that a finished thread or task
                # left behind, so look for one.
                own = next((one for one in list(self._everyone) if one.top(key) and one.has_ended()), own)
        elif own.top(key, block) is None:
            # A generator can be resumed by any thread, so the ``with`` block being exited may have been entered in
            # another thread. Look for that thread's acquisition.
            own = next((one for one in list(self._everyone) if one.top(key, block)), own)
        return own.take_out(key, block)

    def to_inherit(self) -> list[LeaseHolder]:
        """Return the `LeaseHolder` objects, each a record of held locks, that a forked child process needs.

        These are the current thread's record, plus any records that this process inherited from its own parent.
        """
        return [self._own(), *self._inherited]

    def inherit(self, holders: list[LeaseHolder]) -> None:
        """After a fork, record which locks the parent holds, so that the child can exit ``with``
        blocks that the parent entered.
        """
        # Each item of `holders` is the record of one thread or task of the parent. The locks in these records
        # still belong to the parent.
        self._inherited = holders
        for holder in holders:
            holder.move(self._mutex, self._everyone)
