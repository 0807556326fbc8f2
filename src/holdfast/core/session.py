"""`Session`, which enters, renews and releases the claims of one connected client."""

from __future__ import annotations

import itertools
import weakref
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from .._runtime.interface import Mailbox, Runtime
from .._util import forks
from .._util.messages import get_logger
from ..contract import Engine
from ..errors import HoldfastError, LeaseLost, OutcomeUnknown, Unavailable
from ..hooks.event import Hook, LeaseLife
from ..model import NEVER_S, Claim, ClaimStatus, State, Turnstile
from .claim_state import ClaimState, confirms, trusted_s
from .engine_client import LEAST_TRY_S, EngineClient
from .held_leases import HeldLeases
from .own_waits import OwnWaits

log = get_logger("holdfast.session")

CLEANUP_S = 5.0
"""How long an interrupted caller waits until its lock is released. After that, the lock is released in the
background."""


class Session(EngineClient):
    """All that a client keeps while it is connected. It serves the threads of one process, or one event loop."""

    sticky_leases: Any
    """The client's `StickyLeases`. The client sets this, and the session does not use it."""

    def __init__(
        self, engine: Engine, runtime: Runtime, *, patience_s: float, owner: str, hooks: tuple[Hook, ...] = ()
    ) -> None:
        super().__init__(engine, runtime, patience_s)
        self.owner = owner
        self.hooks = hooks
        self.held_leases = HeldLeases(runtime)
        self.leaving: set[ClaimState] = set()
        """The claims whose release is under way. SIGTERM may come before the request is sent."""
        self.own_waits = OwnWaits(self)
        self.rejoiners: dict[tuple[str, bytes], list[Any]] = {}
        """What keeps this client's members in their groups, by the group's address and the member's payload."""
        # Engines that tie claims to a connection or session report a loss only by a signal.
        self._listens_first = engine.capabilities.ttl_s is not None or engine.capabilities.tied
        self.numbers = itertools.count(1)
        # Whether the current thread is the one that reads the engine's replies. It would deadlock if it waited for one,
        # as in a finalizer that releases a lock.
        self._receives_replies: Callable[[], bool] = getattr(runtime.link, "receives_replies", bool)

    def new_claim_state(
        self,
        turnstile: Turnstile,
        weight: int,
        ttl_s: float,
        renews: bool = True,
        max_hold_s: float | None = None,
        payload: bytes = b"",
        mailbox: Mailbox | None = None,
    ) -> ClaimState:
        """Return the state of a new claim. Nothing is sent yet."""
        runtime = self.runtime
        claim = Claim(self.new_id(), weight, ttl_s, runtime.inbox, self.owner, payload)
        claim_state = ClaimState(turnstile, claim, mailbox or runtime.mailbox(), renews=renews, max_hold_s=max_hold_s)
        if self.hooks:
            claim_state.life = self.new_life()
        return claim_state

    def watch_handle(self, claim_state: ClaimState, handle: object) -> None:
        """Release the lease if the application's object for it, ``handle``, is garbage-collected while it is held."""
        claim_state.handle = weakref.ref(handle, lambda _: self.renewer.orphan(claim_state))

    def new_life(self) -> LeaseLife | None:
        """Return what reports a new lease's events to the hooks, or None without hooks."""
        return LeaseLife(self.hooks, self.engine.capabilities.engine, self.runtime.now) if self.hooks else None

    def new_id(self) -> str:
        """Return an id that no other process uses, not even a fork of this one."""
        return f"{self.runtime.inbox}.{next(self.numbers):x}"

    async def enter(self, claim_state: ClaimState, nowait: bool, give_up_at: float = NEVER_S) -> ClaimStatus:
        """Send a claim, and return its status. Raises `Unavailable` if the engine does not answer."""
        forks.check()
        runtime, renewer = self.runtime, self.renewer
        if renewer.closing or (self._listens_first and not self.listening):
            await self._prepare(give_up_at)
        if not renewer.enters.try_take(claim_state):
            give_up_at = await self._wait_to_enter(claim_state, give_up_at)
        # After the claim has expired, a delayed request may have made it anew. Entering would not renew that one.
        may_be_older = claim_state.first_sent is None and claim_state.unknown
        if claim_state.first_sent is None:
            if claim_state.token and not claim_state.unknown:
                # The earlier claim has expired. Another client may still be deleting it, and must not hit the new one.
                self.claim_states.pop(claim_state.claim.id, None)
                claim_state.claim = claim_state.claim._replace(id=self.new_id())
            claim_state.first_sent = runtime.now()
        # The TTL counts from the first attempt, because the engine may have executed that one.
        sent = claim_state.first_sent
        claim = claim_state.claim
        # A signal may arrive before the reply.
        self.claim_states[claim.id] = claim_state
        answered = False
        try:
            request = self.engine.enter(claim_state.turnstile, claim, nowait)
            request.give_up_at = give_up_at
            status = await self.retry(request.op, partial(runtime.call, request), give_up_at, claim_state)
            answered = True
        except HoldfastError:
            if not claim_state.unknown and claim_state.deadline == NEVER_S:
                # The request certainly had no effect, so no release has to be sent.
                claim_state.first_sent = None
            raise
        except BaseException:
            claim_state.unknown = True  # even if the request has arrived, a second copy of it may follow
            raise
        finally:
            renewer.enters.give_back(claim_state, answered)
        return await self._entered(claim_state, sent, status, nowait, give_up_at, may_be_older)

    async def _prepare(self, give_up_at: float) -> None:
        """Subscribe to signals if the engine needs that before a claim enters. Raises `Misuse` if closed."""
        self.refuse_closed()
        if self._listens_first and not self.listening:
            await self.listen(give_up_at)

    async def _wait_to_enter(self, key: object, give_up_at: float) -> float:
        """Wait for a turn to enter, and return until when the request may be retried.

        Raises `Unavailable` if no turn comes because renewals are late.
        """
        has_turn = await self.renewer.enters.take(key, give_up_at)
        self.refuse_closed()
        if has_turn:
            return give_up_at
        if self.renewer.behind:
            raise Unavailable(self.renewer.behind_message())
        # The engine answers nobody. One attempt either succeeds or tells the caller why.
        return self.runtime.now()

    async def _entered(
        self, claim_state: ClaimState, sent: float, status: ClaimStatus, nowait: bool, give_up_at: float, renews: bool
    ) -> ClaimStatus:
        if status.state is State.ADMITTED or status.state is State.WAITING:
            self._record(claim_state, sent, status)
            if renews or claim_state.deadline - self.runtime.now() < claim_state.claim.ttl_s / 3:
                return await self.renew_one(claim_state, give_up_at)
            return status
        self.renewer.remove(claim_state)
        if status.state is State.TOMBSTONED:
            claim_state.first_sent = None
            claim_state.claim = claim_state.claim._replace(id=self.new_id())
            return await self.enter(claim_state, nowait, give_up_at)
        if not claim_state.unknown:
            # No earlier attempt is in flight, so no release has to be sent.
            claim_state.first_sent = None
        return status

    async def enter_many(
        self, claim_states: Sequence[ClaimState], nowait: bool = False, give_up_at: float = NEVER_S
    ) -> list[ClaimStatus]:
        """Send claims in one batch, and return their statuses. After an error, the caller must withdraw them all."""
        await self._prepare(give_up_at)
        if self.renewer.behind:
            await self._wait_to_enter(turn := object(), give_up_at)
            self.renewer.enters.give_back(turn, answered=False)
        sent = self.runtime.now()
        for claim_state in claim_states:
            claim_state.first_sent = sent
            self.claim_states[claim_state.claim.id] = claim_state
        requests = [self.engine.enter(claim_state.turnstile, claim_state.claim, nowait) for claim_state in claim_states]
        statuses: list[ClaimStatus] = []
        timeout_s = max(LEAST_TRY_S, min(self.patience_s, (give_up_at - sent) / 2))
        try:
            replies = await self.runtime.call_many(requests, timeout_s)
        except BaseException:
            for claim_state in claim_states:
                claim_state.unknown = True
            raise
        for claim_state, reply in zip(claim_states, replies, strict=True):
            claim_state.unknown |= isinstance(reply, Exception) and not isinstance(reply, Unavailable)
        for claim_state, reply in zip(claim_states, replies, strict=True):
            if isinstance(reply, Exception):
                statuses.append(await self.enter(claim_state, nowait, give_up_at))
            else:
                statuses.append(await self._entered(claim_state, sent, reply, nowait, give_up_at, renews=False))
        return statuses

    async def renew_one(self, claim_state: ClaimState, give_up_at: float = NEVER_S) -> ClaimStatus:
        """Renew one claim, and return its status, which may be GONE. Raises `Unavailable` if the engine does not
        answer.
        """
        if claim_state.admitted:
            return await self._renew_now(claim_state, give_up_at)
        return await self.renewer.follow_ups.run(claim_state, give_up_at, partial(self._renew_now, claim_state))

    async def _renew_now(self, claim_state: ClaimState, give_up_at: float) -> ClaimStatus:
        self.refuse_closed()
        claim, was_held = claim_state.claim, claim_state.admitted
        (request,) = self.engine.renew([(claim_state.turnstile, claim)])
        request.give_up_at = give_up_at

        async def attempt(timeout_s: float) -> tuple[float, ClaimStatus]:
            # Each attempt renews the claim anew, so the lease counts from the one that is answered.
            sent = self.runtime.now()
            status = (await self.runtime.call(request, timeout_s))[claim.id]
            if status.state is State.ADMITTED and self.runtime.now() >= sent + trusted_s(claim.ttl_s):
                raise OutcomeUnknown(f"the reply took longer than the lease of {claim.ttl_s:g} s; raise ttl_s")
            return sent, status

        sent, status = await self.retry(request.op, attempt, give_up_at)
        if status.state is State.GONE:
            claim_state.first_sent = None
        elif was_held and not confirms(status, claim_state.token):
            self.renewer.mark_refuted(claim_state)
            return ClaimStatus(State.GONE)
        else:
            self._record(claim_state, sent, status)
        return status

    def _record(self, claim_state: ClaimState, sent: float, status: ClaimStatus) -> None:
        if self.renewer.closing:
            # The client was closed during the request. The clean-up withdraws only claims that are marked as sent.
            claim_state.first_sent = sent
            self._refuse()
        self.claim_states[claim_state.claim.id] = claim_state
        self.renewer.acknowledge(claim_state, sent, status)
        self.renewer.reschedule(claim_state)
        if status.wanted and status.state is State.ADMITTED:
            self.renewer.mark_wanted(claim_state)
        if claim_state.life is not None and status.state is State.WAITING:
            claim_state.report("waiting")

    def stands(self, claim_state: ClaimState) -> bool:
        """Return whether a claim is still being renewed, and has at least a third of its TTL left."""
        claim = claim_state.claim
        return claim.id in self.claim_states and claim_state.deadline - self.runtime.now() >= claim.ttl_s / 3

    def mark_held(self, claim_state: ClaimState, hold_until: float = NEVER_S) -> None:
        """Record that the acquiring thread or task has learned of the admission.

        A lease with ``max_hold_s`` ends at ``hold_until`` at the latest.
        """
        claim_state.admitted_at = self.runtime.now()
        claim_state.admitted = True
        if claim_state.under_way:
            self.renewer.promote(claim_state)
        claim_state.check_at = NEVER_S
        if not claim_state.renews:
            claim_state.due = NEVER_S
        if claim_state.max_hold_s is not None:
            claim_state.hold_until = min(hold_until, claim_state.admitted_at + claim_state.max_hold_s)
            self.renewer.reschedule(claim_state)
        if claim_state.life is not None:
            claim_state.report("held")
            if claim_state.wanted:
                claim_state.report("wanted")
        if claim_state.renews and self.renewer.helper is not None:
            self.renewer.helper.add(claim_state)
        if self.claim_states.get(claim_state.claim.id) is not claim_state and not claim_state.ended:
            self.renewer.end_as_lost(
                claim_state, "the lease ended before this client learned that the lock had been granted"
            )

    async def release(self, claim_state: ClaimState) -> None:
        """Release a lease. Raises `LeaseLost` if the lease was already lost.

        If the engine is unreachable, return normally and retry the release in the background. No error is raised,
        because the lock protected the caller's work to the end.
        """
        forks.check()
        if self._receives_replies():
            self.renewer.release_unused(claim_state)
            return
        try:
            self.leaving.add(claim_state)
            await self._release(claim_state)
        except LeaseLost:
            raise
        except BaseException:
            # After an interrupt, it is unknown whether the engine executed the request.
            claim_state.unknown = True
            if claim_state.ended != "lost":
                self.renewer.end(claim_state, "released")
            await self.undo(claim_state)
            raise
        finally:
            self.leaving.discard(claim_state)

    async def _release(self, claim_state: ClaimState) -> None:
        runtime, renewer = self.runtime, self.renewer
        now = runtime.now()
        if not renewer.remove(claim_state):
            # The lease has already ended, or another thread is ending it.
            if claim_state.ended == "lost" or (not claim_state.ended and claim_state.is_over(now)):
                raise LeaseLost(lost_message(claim_state, "it expired"))
            return
        if claim_state.is_over(now):
            renewer.end_as_lost(claim_state, "it expired" if now >= claim_state.deadline else "it was not confirmed")
            raise LeaseLost(lost_message(claim_state))
        # The caller has stopped relying on the lease, so it counts as released before the engine is told.
        claim_state.ended = "released"
        request = self.engine.leave(claim_state.turnstile, claim_state.claim.id, claim_state.needs_tombstone)
        request.give_up_at = now + self.patience_s
        try:
            was_there = await runtime.call(request, self.patience_s / 2)
        except (Unavailable, OutcomeUnknown) as error:
            claim_state.unknown = was_there = True
            renewer.warn("release of %s failed, retrying: %s", claim_state.turnstile.address, error)
            await self._leave(claim_state, min(now + self.patience_s, claim_state.deadline))
        else:
            claim_state.first_sent = None
        if not was_there:
            engine = self.engine.capabilities.engine
            renewer.end_as_lost(claim_state, f"{engine} no longer had a record of the lease when it was released")
            raise LeaseLost(lost_message(claim_state))
        renewer.end(claim_state, "released")

    async def release_many(self, claim_states: Sequence[ClaimState]) -> list[ClaimState]:
        """Release leases in one batch, or else in the background. Return those that the engine no longer had."""
        forks.check()
        now = self.runtime.now()
        due: list[ClaimState] = []
        try:
            for claim_state in claim_states:
                if not self.renewer.remove(claim_state):
                    continue
                if claim_state.is_over(now):
                    self.renewer.end_as_lost(claim_state, "it expired")
                    continue
                due.append(claim_state)
                self.renewer.end_and_release(claim_state, now + CLEANUP_S)
            requests = [self.engine.leave(one.turnstile, one.claim.id, one.needs_tombstone) for one in due]
            replies = await self.runtime.call_many(requests, self.patience_s / 2) if due else []
        except BaseException:
            for claim_state in due:
                claim_state.unknown = True
                self.renewer.release_later(claim_state, now)
            raise
        for claim_state, reply in zip(due, replies, strict=True):
            if isinstance(reply, Exception):
                claim_state.unknown = True
                self.renewer.release_later(claim_state, now)
            else:
                self.renewer.confirm_release(claim_state)
        return [claim_state for claim_state, reply in zip(due, replies, strict=True) if not reply]

    async def undo(self, claim_state: ClaimState, patience_s: float = CLEANUP_S) -> None:
        """Withdraw a claim after its acquisition failed or was interrupted, since the engine may still have it.

        The release is sent at least once. After ``patience_s``, it is retried in the background.
        """
        forks.check()
        try:
            self._give_up(claim_state)
            if claim_state.first_sent is not None:
                await self.runtime.shield(self._leave(claim_state, self.runtime.now() + patience_s), CLEANUP_S)
        except BaseException:
            if claim_state.first_sent is not None:
                # The clean-up was itself interrupted.
                self.renewer.release_later(claim_state, claim_state.first_sent)
            raise

    def undo_later(self, claim_state: ClaimState) -> None:
        """Do the same as `undo`, in the background."""
        try:
            self._give_up(claim_state)
        finally:
            if claim_state.first_sent is not None:
                self.renewer.release_later(claim_state, self.runtime.now())

    def _give_up(self, claim_state: ClaimState) -> None:
        self.renewer.remove(claim_state)
        if not claim_state.ended:
            self.renewer.end(claim_state, "given up")

    async def _leave(self, claim_state: ClaimState, give_up_at: float) -> None:
        self.renewer.release_later(claim_state, self.runtime.now() + CLEANUP_S)
        request = self.engine.leave(claim_state.turnstile, claim_state.claim.id, claim_state.needs_tombstone)
        try:
            if claim_state.admitted:
                await self.call(request, give_up_at, claim_state)
            else:
                leave = partial(self.call, request, tracker=claim_state)
                await self.renewer.follow_ups.run(claim_state, give_up_at, leave)
        except BaseException as error:
            self.renewer.release_later(claim_state, self.runtime.now())
            if not isinstance(error, HoldfastError):
                raise
            log.info(
                "%s is being released in the background, because the release request failed: %s",
                claim_state.turnstile.address,
                error,
            )
        else:
            self.renewer.confirm_release(claim_state)

    def detach(self, claim_state: ClaimState) -> None:
        """Stop renewing a lease without releasing it, so that another process can take it over."""
        self.renewer.remove(claim_state)
        self.renewer.end(claim_state, "detached")

    async def close(self) -> None:
        """Release all leases, and wake the threads or tasks that wait for signals."""
        await self.renewer.close()
        self.resync()

    def abandon(self, why: str) -> None:
        """Drop the leases that a forked child process inherited from its parent."""
        self.renewer.abandon(why)
        self.mutex = self.runtime.mutex()  # another thread may have held the old mutex during the fork
        self.watchers.clear()
        self.abandoned = why


def lost_message(claim_state: ClaimState, why: str = "") -> str:
    """Return the error message for a lease that has ended."""
    lease = f"the lease on {claim_state.turnstile.address} (token {claim_state.token})"
    if claim_state.ended in ("", "lost"):
        return f"{lease} was lost: {claim_state.why or why}"
    return f"{lease} was {claim_state.ended} before{claim_state.why and ': ' + claim_state.why}"
