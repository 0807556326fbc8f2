"""Sticky locks: the client keeps the lease after a release, so that the next acquisition needs no round trip.

A client keeps at most one lease per lock. Its threads or tasks use it one at a time, first come, first served, each
through a lease object of its own. Once another client wants the lock, this client may go on for ``batch_s``, and then
releases it after the present use. If the lease is lost, its user loses the lock, and the next one gets a new lease.
"""

from __future__ import annotations

import contextlib
import functools
import weakref

from ..._util import forks
from ...errors import AcquireTimeout, HoldfastError, LeaseLost, Misuse
from ...model import NEVER_S, Claim, State
from ..claim_state import ClaimState
from ..session import Session
from . import lease as leases
from .kept_lease import KeptLease, StickyUse
from .lease import LeaseBase
from .options import LockSpec, check_timeout

MOST_KEPT = 1024
"""The most leases that a client keeps while nobody uses them. Each is renewed, so beyond this the oldest is
released."""


class StickyLeases:
    """The kept leases of one client."""

    def __init__(self, session: Session) -> None:
        self.session = session
        self.now = session.runtime.now
        self._kept: dict[str, KeptLease] = {}

    def reuse(self, use: StickyUse, spec: LockSpec) -> bool:
        """Give ``use`` the kept lease without I/O, and return whether that worked.

        It fails if the lease is missing, busy, about to expire, due to be released, or was acquired with other options.
        """
        with self.session.mutex:
            kept = self._kept.get(spec.key)
            if kept is None or kept.user is not None or (claim_state := kept.claim_state) is None:
                return False
            now = self.now()
            if now >= kept.yield_at or not _lasts(claim_state, now) or not kept.suits(spec):
                return False
            use.kept_lease, use.claim_state, use.over = kept, claim_state, ""
            claim_state.release_at = NEVER_S
            kept.user = use
        if claim_state.max_hold_s is not None:
            claim_state.hold_until = now + claim_state.max_hold_s
            self.session.renewer.reschedule(claim_state)
        if self.session.hooks:
            claim_state.life = use.life = self.session.new_life()
            claim_state.report("held")
        return True

    async def acquire(self, use: StickyUse, spec: LockSpec, timeout_s: float | None) -> None:
        """Acquire a sticky lock for ``use``. Raises `AcquireTimeout`, `Unavailable` or `Misuse`."""
        check_timeout(timeout_s)
        deadline = NEVER_S if timeout_s is None else self.now() + timeout_s
        use.life = self.session.new_life()
        try:
            if not self._join(use, spec):
                await self._wait(use, spec, deadline)
            if not await self._take_kept(use, spec, deadline):
                claim_state = await self._new_claim_state(use, spec, deadline)
                left_s = None if deadline == NEVER_S else max(0.0, deadline - self.now())
                await leases.acquire(self.session, claim_state, spec.strategy, left_s)
        except BaseException:
            await self._cancel(use, spec, "gave_up")
            raise

    async def try_acquire(self, use: StickyUse, spec: LockSpec) -> bool:
        """Acquire a sticky lock for ``use`` without waiting, and return whether that succeeded."""
        use.life = self.session.new_life()
        try:
            acquired = self._join(use, spec, waits=False) and (
                await self._take_kept(use, spec, NEVER_S)
                or await leases.try_acquire(self.session, await self._new_claim_state(use, spec, NEVER_S))
            )
        except BaseException:
            await self._cancel(use, spec, "gave_up")
            raise
        if not acquired:
            await self._cancel(use, spec, "refused")
        return acquired

    def _join(self, use: StickyUse, spec: LockSpec, waits: bool = True) -> bool:
        with self.session.mutex:
            kept = self._kept.get(spec.key)
            if kept is None:
                kept = self._kept[spec.key] = KeptLease(self.session, spec, self._forget)
            use.kept_lease, use.over = kept, ""
            if kept.user is None:
                kept.user = use
                return True
            if waits:
                use.mailbox = self.session.runtime.mailbox()
                kept.queue.append(use)
            return False

    async def _wait(self, use: StickyUse, spec: LockSpec, deadline: float) -> None:
        """Wait behind this client's other threads or tasks. Raises `AcquireTimeout` at ``deadline``."""
        self._report(use, spec, "waiting")
        while not self._is_user(use):
            if await self.session.own_waits.wait_signal(spec.turnstile, spec.weight, use.mailbox, deadline) is None:
                raise AcquireTimeout(
                    f"{spec.turnstile.address} was not free in time: another thread or task of this client holds it"
                )

    def _is_user(self, use: StickyUse) -> bool:
        # The last user wakes this one first, and sets `user` afterwards, both under the mutex.
        with self.session.mutex:
            return use.kept_lease.user is use

    def _report(self, use: StickyUse, spec: LockSpec, step: str) -> None:
        if use.life is not None:
            use.life.step(step, spec.turnstile, Claim("", spec.weight, spec.ttl_s), 0)

    async def _take_kept(self, use: StickyUse, spec: LockSpec, deadline: float) -> bool:
        kept, now = use.kept_lease, self.now()
        with self.session.mutex:
            claim_state, must_go = kept.claim_state, now >= kept.yield_at or not kept.suits(spec)
            usable = claim_state is not None and not must_go and _lasts(claim_state, now)
            if claim_state is not None:
                use.claim_state = claim_state
                if not usable:
                    kept.drop()
        if claim_state is None:
            return False
        if not usable and not must_go:
            with contextlib.suppress(HoldfastError):
                status = await self.session.renew_one(claim_state, deadline)
                usable = status.state is State.ADMITTED and not claim_state.ended
                if usable:
                    kept.keep(claim_state)
        if usable:
            claim_state.life = use.life
            self.session.mark_held(claim_state)
        else:
            with contextlib.suppress(LeaseLost):
                await self.session.release(claim_state)
        return usable

    async def _new_claim_state(self, use: StickyUse, spec: LockSpec, deadline: float) -> ClaimState:
        if not self.session.listening:
            # Only a signal tells that another client wants the lock.
            await self.session.listen(deadline)
        claim_state = leases.new_claim_state(self.session, spec)
        use.claim_state, claim_state.life = claim_state, use.life
        use.kept_lease.spec = spec
        # This comes before the request: the claim may be admitted just as Ctrl-C interrupts, and must then be released.
        use.kept_lease.keep(claim_state)
        with self.session.mutex:
            if len(self._kept) > MOST_KEPT:
                self._release_oldest()
        return claim_state

    def _release_oldest(self) -> None:
        for kept in self._kept.values():
            if kept.user is None and kept.claim_state is not None and kept.yield_at == NEVER_S:
                kept.yield_at = self.now()
                kept.schedule_release(kept.claim_state)
                return

    async def _cancel(self, use: StickyUse, spec: LockSpec, step: str) -> None:
        if not use.over and (claim_state := use.kept_lease.cancel_use(use)) is not None:
            await self.session.undo(claim_state)
            use.over = "given up"
        self._report(use, spec, step)

    def _forget(self, kept: KeptLease) -> None:
        self._kept.pop(kept.key, None)


def _lasts(claim_state: ClaimState, now: float) -> bool:
    """Return whether a lease is still valid, with more than a third of its full duration left."""
    return claim_state.deadline - now > claim_state.claim.ttl_s / 3 and not claim_state.ended


class StickyBase(LeaseBase):
    """The lease object of a sticky lock. Its release frees the lock only for the client's other threads or tasks."""

    __slots__ = ()

    _claim_state: StickyUse  # type: ignore[assignment]

    def __init__(self, session: Session, use: StickyUse, on_unsure: str = "pass") -> None:
        self._session, self._claim_state, self._on_unsure = session, use, on_unsure
        # Unlike `__del__`, this runs no code after a release. Python would swallow a time limit or Ctrl-C there.
        use.handle = weakref.ref(self, functools.partial(_abandon, session, use))

    @property
    def token(self) -> int:
        """Always raise `Misuse`: this kind of lock has no usable fencing token.

        A lock with ``sticky=True`` reuses one lease for many acquisitions, so they would all have the same token.
        """
        raise Misuse(
            "a lock with sticky=True has no usable fencing token, because many acquisitions share the same "
            "token: use sticky=False, or keep your data in Client.cell(), which needs no token from you"
        )

    @property
    def _is_ending(self) -> bool:
        return self._claim_state.is_ending

    def _give_up(self) -> None:
        _abandon(self._session, self._claim_state)

    def _end_use(self) -> ClaimState | None:
        try:
            forks.check()
            return self._claim_state.kept_lease.end_use(self._claim_state)
        except BaseException:
            # An interrupted release is finished in the background.
            self._give_up()
            raise

    def _held_claim_state(self) -> ClaimState:
        use = self._claim_state
        if use.ended:
            raise LeaseLost(
                f"this lease on {use.turnstile.address} cannot be used any more, because it was already "
                f"{use.ended}: acquire the lock again to get a new lease"
            )
        return use.claim_state


def _abandon(session: Session, use: StickyUse, _: object = None) -> None:
    """Release the lock in the background, or stop waiting for it, unless ``use`` has already ended."""
    if not use.over:
        use.is_ending = True
        if not hasattr(use, "claim_state"):
            # `acquire()` was interrupted before it had a claim, and the use may still be in the queue.
            session.renewer.orphan(None, functools.partial(use.kept_lease.cancel_use, use))
        elif not use.claim_state.ended or use.kept_lease.user is use:
            session.renewer.orphan(use.claim_state, functools.partial(use.kept_lease.end_use, use))
    use.handle = None
