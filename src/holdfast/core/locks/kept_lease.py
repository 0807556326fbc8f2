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
from operator import attrgetter

from ... import model
from ..._runtime.interface import Mailbox
from ...hooks.event import LeaseLife
from ...model import NEVER_S, Signal, Turnstile
from ..claim_state import ClaimObserver, ClaimState
from ..session import Session
from .options import LockSpec

_terms = attrgetter("ttl_s", "renew", "max_hold_s")


class StickyUse:
    """One acquisition of a lock with ``sticky=True``.

    When the application releases such a lock, the client caches the lease instead of returning it to the server. So
    many acquisitions can share one lease.
    """

    __slots__ = ("abandoned_watch", "claim_state", "handle", "is_ending", "kept_lease", "life", "mailbox", "over")

    kept_lease: KeptLease
    mailbox: Mailbox
    claim_state: ClaimState

    def __init__(self) -> None:
        # `over` is an empty string while the lock is being acquired or held. At other times it says why this
        # acquisition is inactive: "not begun", "released" or "given up".
        self.over = "not begun"
        # Whether a background task has been asked to release the lock, or to stop waiting for it. This is needed when
        # KeyboardInterrupt or the like cuts `acquire()` or `release()` short.
        self.is_ending = False
        self.handle: object = None  # a weak reference to the user's lease, whose callback ends this use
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
    """A lock's lease that the client keeps holding after the application has released the lock. This makes
    the next acquisition faster.

    Only locks with ``sticky=True`` do this. The client gives up the lease when another client wants the lock.
    """

    # The threads and tasks of one client take turns using a single lease on the lock. `user` is the one whose turn it
    # is, and the others wait in `queue`.

    __slots__ = ("_forget", "_session", "claim_state", "key", "queue", "spec", "user", "was_kept", "yield_at")

    def __init__(self, session: Session, spec: LockSpec, forget: Callable[[KeptLease], None]) -> None:
        """Set up the client's state for the lock ``spec``. To save round trips, the client will keep this lock on the
        server between the application's uses of it.

        ``forget`` is a callback that discards this object. It is called once the client has no
        lease and nobody uses the lock.
        """
        self._session = session
        self._forget = forget
        self.key = spec.key
        self.spec = spec  # the options with which the lease was acquired
        # The client's current lease on the lock, or None. A lease that has been requested but not yet
        # granted is also stored here.
        self.claim_state: ClaimState | None = None
        self.user: StickyUse | None = None
        self.queue: deque[StickyUse] = deque()
        # The client holds on to this lock between uses, but must give it up at the time `yield_at`. That time is
        # infinite until another client starts to wait for the lock.
        self.yield_at = NEVER_S
        self.was_kept = False

    def keep(self, claim_state: ClaimState) -> None:
        """Keep the lease ``claim_state`` held on the server even after the application releases the lock.

        This client can then acquire the lock again without a round trip.
        """
        with self._session.mutex:
            self.claim_state, claim_state.observer = claim_state, self
        if claim_state.wanted:
            # Another client started to wait for the lock before we registered our callback, `on_wanted`. We missed that
            # notification, so run the callback now.
            self.on_wanted(claim_state)

    def suits(self, spec: LockSpec) -> bool:
        """Return whether the lease ends as ``spec`` asks: by the same ``ttl_s``, ``renew`` and ``max_hold_s``."""
        return spec is self.spec or _terms(spec) == _terms(self.spec)

    def drop(self) -> None:
        """Forget the lease that this client was keeping for its next acquisition of the lock.

        Nothing is sent to the server. If the lease is still held, the caller must release it.
        """
        self.claim_state, self.yield_at, self.was_kept = None, NEVER_S, False

    # The following methods implement `ClaimObserver`. The background loop that renews leases calls them.

    def on_wanted(self, claim_state: ClaimState) -> None:
        """Arrange to give up this lock soon, because another client is waiting for it.

        Until another client asks, this client holds on to the lock even while the application is not using it.
        """
        with self._session.mutex:
            if self.claim_state is claim_state:
                self.yield_at = min(self.yield_at, self._session.runtime.now() + (self.spec.batch_s or 0.0))
                if self.user is None:
                    self.schedule_release(claim_state)
            user = self.user
        if user is not None and user.abandoned_watch is not None:
            user.abandoned_watch.on_wanted(claim_state)

    def may_release(self, claim_state: ClaimState) -> bool:
        """Return whether a cached lock lease should now be given back to the server. If so, drop it from the cache; the
        caller must then release it.

        Return False while the lock is in use, and before its scheduled release time.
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
        """Remove the lease ``claim_state`` from the client's cache, because it has been released or lost.

        The next thread or task that wants the lock must get a new lease from the server.
        """
        with self._session.mutex:
            if self.claim_state is claim_state:
                self._pass_on(None)

    # The methods below let the threads or tasks of one client take turns with a lock, without releasing
    # it on the server in between.

    def end_use(self, use: StickyUse) -> ClaimState | None:
        """Handle the application's ``release()`` of a sticky lock. Such a lock normally stays held on the server, to
        make the next ``acquire()`` faster.

        Return None if it stays held. Otherwise, return its lease for the caller to release on the server.
        """
        with self._session.mutex:
            claim_state = use.claim_state
            if use.over:
                return None
            if self.user is not use or claim_state.ended:
                # This thread or task no longer holds the lock. Return the lease anyway: the caller will try to release
                # it, and that raises `LeaseLost` if the lock was lost.
                return claim_state
            now = self._session.runtime.now()
            if self.claim_state is not claim_state or now >= self.yield_at or claim_state.is_over(now):
                self._pass_on(None)
                return claim_state
            claim_state.hold_until = NEVER_S
            if claim_state.on_lost:
                claim_state.on_lost = []
            # Stop tracing events for this acquisition now, because the next line may give the lease
            # to another thread or task.
            claim_state.life = None
            self._pass_on(claim_state)
            use.over = "released"
        if use.life is not None:
            use.life.step("released", claim_state.turnstile, claim_state.claim, claim_state.token)
        for mailbox in tuple(claim_state.end_mailboxes):
            mailbox.post(Signal(model.NUDGE))
        return None

    def cancel_use(self, use: StickyUse) -> ClaimState | None:
        """Clean up after ``use``, a failed or cancelled attempt to acquire a lock.

        If the attempt leaves a lock request that this client cannot reuse, return that request. The caller must
        withdraw it from the server. Otherwise return None.
        """
        with self._session.mutex:
            if self.user is use:
                claim_state = self.claim_state
                # `use` is the record of an interrupted `acquire()` call. That call may already have taken the lease out
                # of `self.claim_state`. Look for the lease in `use` too, or it would leak.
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
        """Give the lock to the next thread or task of this client that is waiting for it, if any.

        ``claim_state`` is a lease that stays held on the server, for the next holder to reuse. If it is None, the next
        holder must get a new lease.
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
            # We hold on to this idle lock until we hear that another client wants it. Some servers send that news only
            # after we renew the lease, so renew it now.
            self.was_kept = True
            claim_state.due = min(claim_state.due, self._session.runtime.now())
            self._session.renewer.reschedule(claim_state)

    def schedule_release(self, claim_state: ClaimState) -> None:
        """Schedule the release of a lock that this client still holds only for fast reuse, so
        that other clients can get it.

        The release is skipped if the application is using the lock again by then.
        """
        claim_state.release_at = self.yield_at
        self._session.renewer.reschedule(claim_state)
