"""Bookkeeping for sticky locks. When the application releases a sticky lock, the client keeps holding the lease on the
server, ready for the next acquisition.

The client's threads or tasks use that lease one at a time. This module tracks which one is using it, and which ones are
waiting. It does no I/O. One mutex protects all of its state, and is only held briefly.

Code that passes the lock to the next thread or task must assign ``KeptLease.user`` after all other fields. If
KeyboardInterrupt strikes halfway, the lock then still belongs to the interrupted caller. The finalizer of that caller's
lease object later releases the lock, so the other threads or tasks do not wait for ever.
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
    """One acquisition of a lock with ``sticky=True``.

    When the application releases such a lock, the client caches the lease instead of returning it to the server. So
    many acquisitions can share one lease.
    """

    __slots__ = ("abandoned_watch", "claim_state", "is_ending", "kept_lease", "life", "mailbox", "over")

    kept_lease: KeptLease
    mailbox: Mailbox
    claim_state: ClaimState

    def __init__(self) -> None:
        # `over` is an empty string while the lock is being acquired or held. At other times it says why this
        # acquisition is inactive: "not begun", "released" or "given up".
        self.over = "not begun"
        # Whether a background task has been asked to end this acquisition. That happens when an exception such as
        # KeyboardInterrupt interrupts an acquire or a release.
        self.is_ending = False
        self.life: LeaseLife | None = None
        # If the lock's holder, a thread or task, ends without releasing it, a watcher is stored here. The watcher logs
        # a warning if other clients wait for the lock.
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

    # Only one of the client's threads or tasks uses the lease at a time. When that one releases the lock, the next one
    # takes over the same lease.

    __slots__ = ("_forget", "_session", "batch_s", "claim_state", "key", "queue", "user", "was_kept", "yield_at")

    def __init__(self, session: Session, key: str, forget: Callable[[KeptLease], None]) -> None:
        """Set up the state of the sticky lock ``key``, with no lease yet. A sticky lock stays held on the server after
        the application releases it.

        ``forget`` is a callback that makes the client discard this object. It is called once there is no lease and no
        thread or task uses the lock.
        """
        self._session = session
        self._forget = forget
        self.key = key
        self.batch_s = 0.0
        # The lease that all acquisitions of this lock share. It is set as soon as we request the lease, so the server
        # may not have granted it yet.
        self.claim_state: ClaimState | None = None
        self.user: StickyUse | None = None
        self.queue: deque[StickyUse] = deque()
        # `yield_at` is the time at which this client must stop reusing the lease and let other clients have the lock.
        # It is infinite until another client starts to wait.
        self.yield_at = NEVER_S
        self.was_kept = False

    def keep(self, claim_state: ClaimState) -> None:
        """Keep the lease ``claim_state`` held on the server even after the application releases the lock.

        This client can then acquire the lock again without a round trip.
        """
        with self._session.mutex:
            self.claim_state, claim_state.observer = claim_state, self
        if claim_state.wanted:
            # Other clients began to wait for the lock before we started to observe the lease. We missed that
            # notification, so handle it now.
            self.on_wanted(claim_state)

    def drop(self) -> None:
        """Forget the cached lease. Nothing is sent to the server: if the lease is still held,
        the caller must release it.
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
        """Stop keeping the lease ``claim_state`` for reuse if it is time to let other clients have the lock.

        Return True if the lease was given up. The caller should then release it on the server. Return False if a thread
        or task is using the lease, or if this client's turn is not over. The turn ends at the time ``self.yield_at``.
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
        """Forget the lease ``claim_state``, which has ended and so cannot be reused. The next thread or task that wants
        the lock must get a new lease from the server.
        """
        with self._session.mutex:
            if self.claim_state is claim_state:
                self._pass_on(None)

    # The following methods are called by the threads or tasks that use this lock. They hold it one after
    # another, reusing the same lease.

    def end_use(self, use: StickyUse) -> ClaimState | None:
        """Record that a thread or task has released the lock. ``use`` is the object that tracked its acquisition.

        If possible, the client keeps holding the lease on the server for its next acquisition, and None is returned.
        Otherwise the lease is returned, and the caller must release it on the server.
        """
        with self._session.mutex:
            claim_state = use.claim_state
            if use.over:
                return None
            if self.user is not use or claim_state.ended:
                # The lease cannot be reused, because it has ended or this caller is no longer its user. The caller must
                # do an ordinary release, which raises `LeaseLost` if the lease was lost.
                return claim_state
            now = self._session.runtime.now()
            if self.claim_state is not claim_state or now >= self.yield_at or claim_state.is_over(now):
                self._pass_on(None)
                return claim_state
            claim_state.hold_until = NEVER_S
            if claim_state.on_lost:
                claim_state.on_lost = []
            # `life` reports events to the monitoring hooks, and belongs to the acquisition that is ending. Clear it
            # first, because the next line may give the lease to another thread or task.
            claim_state.life = None
            self._pass_on(claim_state)
            use.over = "released"
        if use.life is not None:
            use.life.step("released", claim_state.turnstile, claim_state.claim, claim_state.token)
        for mailbox in tuple(claim_state.end_mailboxes):
            mailbox.post(Signal(model.NUDGE))
        return None

    def cancel_use(self, use: StickyUse) -> ClaimState | None:
        """Cancel ``use``, an attempt by one thread or task to acquire the lock.

        If the attempt leaves a lease or a pending lock request on the server, return it: the caller must release
        it. Otherwise return None.
        """
        with self._session.mutex:
            if self.user is use:
                claim_state = self.claim_state
                # `use` is the acquisition that is being cancelled. It may have taken the lease out of
                # `self.claim_state`, in order to renew or release it. In that case, only `use` still has the lease.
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
        """Pass the lock on to the next thread or task of this client that waits for it.

        ``claim_state`` is the lease to pass on, or None if the next thread or task must get a new one from the server.
        A lease that nobody waits for is kept for later.
        """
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
            # Nobody here needs the lock now, but we keep holding it until another client wants it. Some backends report
            # waiting clients only in the reply to a renewal, so renew now.
            self.was_kept = True
            claim_state.due = min(claim_state.due, self._session.runtime.now())
            self._session.renewer.reschedule(claim_state)

    def schedule_release(self, claim_state: ClaimState) -> None:
        """Schedule a background release of ``claim_state``, a lease that this client has kept holding for reuse.

        The release is due at the time ``self.yield_at``. It is skipped if a thread or task is using the lease then.
        """
        claim_state.release_at = self.yield_at
        self._session.renewer.reschedule(claim_state)
