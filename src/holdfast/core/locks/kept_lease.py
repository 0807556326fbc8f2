"""The lease that a client keeps for one sticky lock, and the threads or tasks that use it. No I/O.

A mutex protects all of this. It is held for a few steps only. ``KeptLease.user`` says who uses the lease. It is always
changed last: if an interrupt comes before that, the lease object of the interrupted use is garbage-collected, which
ends the use.
"""

from __future__ import annotations

import contextlib
from collections import deque
from collections.abc import Callable

from ... import model
from ...hooks.event import LeaseLife
from ...model import NEVER_S, Signal, Turnstile
from ...runtime import Mailbox
from ..claim_state import ClaimObserver, ClaimState
from ..session import Session


class StickyUse:
    """One acquisition of a sticky lock. The client keeps the lock's lease after each release, so
    successive acquisitions share it.
    """

    __slots__ = ("abandoned_watch", "claim_state", "is_ending", "kept_lease", "life", "mailbox", "over")

    kept_lease: KeptLease
    mailbox: Mailbox
    claim_state: ClaimState

    def __init__(self) -> None:
        # `over` says why this acquisition of the lock is not active: "not begun", "released" or "given up". It is an
        # empty string while the lock is held.
        self.over = "not begun"
        # This is True if the user's code was interrupted while acquiring or releasing the lock, so that a
        # background task has to clean up.
        self.is_ending = False
        self.life: LeaseLife | None = None
        # If a thread or task ends without releasing the lock, this is set to an observer that is notified when another
        # client wants the lock. Otherwise it is None.
        self.abandoned_watch: ClaimObserver | None = None

    @property
    def ended(self) -> str:
        return self.over or self.claim_state.ended

    @property
    def why(self) -> str:
        return self.claim_state.why

    @property
    def turnstile(self) -> Turnstile:
        return self.claim_state.turnstile

    @property
    def token(self) -> int:
        return self.claim_state.token

    @property
    def deadline(self) -> float:
        return self.claim_state.deadline

    def is_over(self, now: float) -> bool:
        return self.claim_state.is_over(now)

    @property
    def renews(self) -> bool:
        return self.claim_state.renews

    @property
    def max_hold_s(self) -> float | None:
        return self.claim_state.max_hold_s

    @property
    def wanted(self) -> bool:
        return self.claim_state.wanted

    @property
    def unsure(self) -> bool:
        return self.claim_state.unsure

    @property
    def on_lost(self) -> list[Callable[[], object]]:
        return [] if self.over else self.claim_state.on_lost

    @property
    def end_mailboxes(self) -> list[Mailbox]:
        return self.claim_state.end_mailboxes


class KeptLease:
    """The lease of a sticky lock, which the client keeps on the server between uses until
    another client wants the lock.
    """

    # The client's threads and tasks take turns using this one lease.

    __slots__ = ("_forget", "_session", "batch_s", "claim_state", "key", "queue", "user", "was_kept", "yield_at")

    def __init__(self, session: Session, key: str, forget: Callable[[KeptLease], None]) -> None:
        """Set up the state for the sticky lock ``key``. No lease has been acquired for it yet."""
        # `forget` is a callback that removes this object from its client. It is called once no lease is kept and no
        # thread or task uses the lock.
        self._session = session
        self._forget = forget
        self.key = key
        self.batch_s = 0.0
        # This is the state of the lease that the client keeps between uses of the lock. It is set as soon as the lease
        # is requested, so the server may not have granted it yet.
        self.claim_state: ClaimState | None = None
        self.user: StickyUse | None = None
        self.queue: deque[StickyUse] = deque()
        # This client keeps the lock on the server between uses. Once other clients are waiting for it, this is the
        # time at which to give it up.
        self.yield_at = NEVER_S
        self.was_kept = False

    def keep(self, claim_state: ClaimState) -> None:
        """Hold on to a lease, so that this client can acquire the same lock again without a request to the server."""
        with self._session.mutex:
            self.claim_state, claim_state.observer = claim_state, self
        if claim_state.wanted:
            # Other clients were already waiting for the lock before this object became its observer, so call
            # the handler that it missed.
            self.on_wanted(claim_state)

    def drop(self) -> None:
        """Stop keeping the current lease for reuse. This only clears local state, and does not
        release the lease on the server.
        """
        self.claim_state, self.yield_at, self.was_kept = None, NEVER_S, False

    # The following methods implement `ClaimObserver`. The background loop that renews leases calls them.

    def on_wanted(self, claim_state: ClaimState) -> None:
        """Handle the notification that another client is waiting for this lock: arrange to release the lease soon,
        instead of keeping it for reuse.
        """
        with self._session.mutex:
            if self.claim_state is claim_state:
                self.yield_at = min(self.yield_at, self._session.runtime.now() + self.batch_s)
                if self.user is None:
                    self.schedule_release(claim_state)
            user = self.user
        if user is not None and user.abandoned_watch is not None:
            user.abandoned_watch.on_wanted(claim_state)

    def may_release(self, claim_state: ClaimState) -> bool:
        """Return whether a lease that this client kept for reuse can now be released, and if so, stop keeping it.

        It can be released if no thread or task is using it, and the time to let other clients have the
        lock (``yield_at``) has come.
        """
        with self._session.mutex:
            claim_state.release_at = NEVER_S
            if (
                self.claim_state is not claim_state
                or self.user is not None
                or self._session.runtime.now() < self.yield_at
            ):
                return False
            self._pass_on(None)
            return True

    def on_ended(self, claim_state: ClaimState) -> None:
        """Handle the end of the lease that this client was keeping for reuse. The next thread or task that wants the
        lock has to acquire a new lease.
        """
        with self._session.mutex:
            if self.claim_state is claim_state:
                self._pass_on(None)

    # The following methods are called by the threads or tasks that use this lock. They hold it one after
    # another, reusing the same lease.

    def end_use(self, use: StickyUse) -> ClaimState | None:
        """End one thread's or task's use of a sticky lock. If possible, keep its lease for the next user in this
        client instead of releasing it.
        """
        # Returns None if there is nothing left for the caller to do. If the lease cannot be kept, returns its
        # `ClaimState`, and the caller must release the lease on the server.
        with self._session.mutex:
            claim_state = use.claim_state
            if use.over:
                return None
            if self.user is not use or claim_state.ended:
                # The lease has ended, or no longer belongs to this thread or task, so it cannot be kept for reuse.
                # Return it for the caller to release, which raises `LeaseLost` if it was lost.
                return claim_state
            now = self._session.runtime.now()
            if self.claim_state is not claim_state or now >= self.yield_at or claim_state.is_over(now):
                self._pass_on(None)
                return claim_state
            claim_state.hold_until = NEVER_S
            if claim_state.on_lost:
                claim_state.on_lost = []
            # `life` is the object that reports events to the monitoring hooks, and it belongs to the acquisition that
            # is ending. Clear it before `_pass_on`, which may hand the lease to another thread or task at once.
            claim_state.life = None
            self._pass_on(claim_state)
            use.over = "released"
        if use.life is not None:
            use.life.step("released", claim_state.turnstile, claim_state.claim, claim_state.token)
        for mailbox in tuple(claim_state.end_mailboxes):
            mailbox.post(Signal(model.NUDGE))
        return None

    def cancel_use(self, use: StickyUse) -> ClaimState | None:
        """Cancel ``use``, one thread's or task's attempt to acquire a sticky lock (a lock whose lease the client
        keeps between acquisitions).

        Return the `ClaimState` of a lock request that the caller must now release on the server, or None if
        there is nothing to release.
        """
        with self._session.mutex:
            if self.user is use:
                claim_state = self.claim_state
                # `self.claim_state` is None while the lease is being released or renewed. In that case, get the lease's
                # state from `use`, which is the attempt to acquire the lock that is being cancelled here.
                unkept = getattr(use, "claim_state", None) if claim_state is None else None
                if unkept is not None or (claim_state is not None and (claim_state.ended or not claim_state.admitted)):
                    self._pass_on(None)
                    return unkept or claim_state
                self._pass_on(claim_state)
            else:
                with contextlib.suppress(ValueError):
                    self.queue.remove(use)
            use.over = "given up"
            return None

    def _pass_on(self, claim_state: ClaimState | None) -> None:
        """Hand a sticky lock's lease to the next thread or task of this process that waits for it. If none
        waits, keep the lease for later.
        """
        # `claim_state` is the lease to hand on, or None if that lease has ended. In that case, the next thread or task
        # has to acquire a new lease from the server.
        if claim_state is None:
            self.drop()
        queue = self.queue
        while queue and queue[0] is self.user:
            queue.popleft()
        if queue:
            queue[0].mailbox.post(Signal(model.NUDGE))
            self.user = queue[0]
            queue.popleft()
            return
        self.user = None
        if claim_state is None:
            self._forget(self)
        elif self.yield_at < NEVER_S:
            self.schedule_release(claim_state)
        elif claim_state.renews and not self.was_kept:
            # This client keeps the released lock for reuse until another client asks for it. With some backends, it
            # learns of waiting clients only from the reply to a lease renewal, so schedule a renewal now.
            self.was_kept = True
            claim_state.due = min(claim_state.due, self._session.runtime.now())
            self._session.renewer.reschedule(claim_state)

    def schedule_release(self, claim_state: ClaimState) -> None:
        """Schedule the background release of a lease that this client has kept for reuse. It is not released if a
        thread or task is using it at that time.
        """
        claim_state.release_at = self.yield_at
        self._session.renewer.reschedule(claim_state)
