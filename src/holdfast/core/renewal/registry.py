"""Keeps track of the locks that one client holds or waits for, and records when each is released or lost."""

from __future__ import annotations

import contextlib
from abc import ABC, abstractmethod
from collections.abc import Iterable

from ... import model
from ...contract import Engine
from ...model import NEVER_S, ClaimStatus, Signal, State
from ...runtime import Runtime
from ..claim_state import ClaimState, confirms
from .helper import RenewalHelper
from .log_lines import ClaimWarnings
from .releases import BackgroundReleases

RENEW_SHARE, JITTER = 1 / 3, 0.1
"""A lease is renewed once the fraction ``RENEW_SHARE`` of its TTL has passed. ``JITTER`` varies that at random, between
30 % and about 37 % of the TTL.

Each client picks its fraction once. So one client renews its leases together, but different
clients renew at different times.
"""


class ClaimRegistry(ABC):
    """The locks that one client holds or waits for."""

    def __init__(self, engine: Engine, runtime: Runtime, *, patience_s: float) -> None:
        self.engine = engine
        self.runtime = runtime
        self.helper: RenewalHelper | None = None
        self.renew_share = RENEW_SHARE * (1 - JITTER + 2 * JITTER * runtime.random())
        self.claim_states: dict[str, ClaimState] = {}
        self.signals_missed_at = -NEVER_S  # notifications that were sent before this time may have been missed
        self.closing = False
        self.warnings = ClaimWarnings(runtime.now)
        self._by_session = engine.capabilities.ttl_s is not None
        self._releases = BackgroundReleases(engine, runtime, patience_s, self._call_ended)
        # Maps ids to the leases that we no longer use, but that the server may still consider held.
        self.unreleased = self._releases.claims
        self.confirm_release = self._releases.confirm
        # These lock requests have changed, so the time of their next lease renewal or release must be recomputed. The
        # dict serves as an ordered set.
        self._changed: dict[ClaimState, None] = {}
        self._running = False
        self._mailbox = runtime.mailbox()
        self._wake_at = NEVER_S

    @abstractmethod
    async def _run(self) -> None:
        """Run the background loop that renews this client's leases.

        The loop also sends pending releases, for locks that the client no longer uses but the
        server may still list as held.
        """

    @abstractmethod
    def _call_ended(self, claim_states: Iterable[ClaimState]) -> None: ...

    def reschedule(self, claim_state: ClaimState) -> None:
        """Tell the client's lease-renewal loop when this lease must next be renewed or released. Start that background
        loop if it is not running.
        """
        if not self._running:
            self.runtime.spawn(self._run(), "holdfast-renewer")
            self._running = True
        self._changed[claim_state] = None
        if (wake_at := claim_state.wake_at) < self._wake_at:
            self._wake_at = wake_at
            self._mailbox.post(Signal(model.NUDGE))

    def wake(self) -> None:
        """Wake the background loop that renews leases."""
        now = self.runtime.now()
        if now < self._wake_at:
            self._wake_at = now
            self._mailbox.post(Signal(model.NUDGE))

    def warn(self, message: str, claim: str, why: object) -> None:
        """Buffer a warning about a lock, so that similar warnings can be logged in one line.

        ``message`` is a template such as "release of %s failed: %s". ``claim`` is the lock's name, and fills the first
        ``%s``. ``why`` is the reason, and fills the second.
        """
        self.warnings.add(message, claim, why)
        if self.closing:
            self.warnings.write_all()
        else:
            self.wake()

    # The following methods update the state of a lock request from the engine's replies and notifications.

    def acknowledge(self, claim_state: ClaimState, sent: float, status: ClaimStatus) -> None:
        """Update the client's record of a lease, including its expiry time, from the server's reply ``status``.
        ``sent`` is the time at which the request was sent.
        """
        claim_state.acknowledge(sent, status, self.renew_share)
        if status.state is State.WAITING and sent < max(self.signals_missed_at, claim_state.check_signalled_at):
            # Since this request was sent, signals may have been lost, or one has said that the reply is outdated.
            claim_state.check_at = self.runtime.now()

    def handle_reply(self, claim_state: ClaimState, status: ClaimStatus, sent: float) -> None:
        """Update the client's record of a lease (``claim_state``) with ``status``, the server's reply to a renewal
        request. ``sent`` is the time at which that request was sent.
        """
        if status.state is State.GONE:
            self.mark_gone(claim_state)
            return
        if claim_state.admitted and not confirms(status, claim_state.token):
            # A reply may describe the time before the admission if its request was sent by then. Such a reply extends
            # nothing, so the claim stays due and is asked about again.
            if sent > claim_state.admitted_at:
                self.mark_refuted(claim_state)
            return
        self.acknowledge(claim_state, sent, status)
        if self.helper is not None:
            self.helper.update(claim_state)
        if status.state is State.ADMITTED:
            if claim_state.admitted:
                claim_state.report("renewed")
            else:
                # The lock has been granted in the meantime, so wake the thread or task that is waiting for it.
                claim_state.mailbox.post(Signal(model.ADMITTED, claim_state.claim.id))
        if status.wanted:
            self.mark_wanted(claim_state)

    def check_now(self, claim_state: ClaimState) -> None:
        """Ask the engine about a waiting claim at once."""
        if not claim_state.admitted:
            claim_state.check_signalled_at = now = self.runtime.now()
            if claim_state.deadline < NEVER_S:  # otherwise the reply to its enter is still to come
                claim_state.check_at = now
                self.reschedule(claim_state)

    def mark_wanted(self, claim_state: ClaimState) -> None:
        """Record that other clients wait for a lock that this client holds."""
        if not claim_state.wanted:
            claim_state.wanted = True
            claim_state.report("wanted")
        if claim_state.observer is not None:
            claim_state.observer.on_wanted(claim_state)

    def mark_unsure(self, claim_state: ClaimState, error: object) -> None:
        """Record that renewing a lease failed. Until a renewal succeeds, the lease is marked "unsure": the client
        cannot tell whether it still holds the lock.
        """
        if not claim_state.unsure:
            claim_state.unsure = True
            self.warn("renewal of %s failed, retrying: %s", claim_state.turnstile.address, error)
            claim_state.report("unsure", str(error))
        if claim_state.ends_when_unsure and claim_state.admitted and claim_state.claim.id in self.claim_states:
            self.lose(
                claim_state,
                f"a renewal failed ({error}), and on_unsure='stop' ends the leadership after any failed renewal",
            )
            self.release_later(claim_state, self.runtime.now())

    def mark_gone(self, claim_state: ClaimState) -> None:
        """Record that a lease has expired or was taken away."""
        claim_state.first_sent = None
        self.lose(
            claim_state,
            f"{self.engine.capabilities.engine} no longer has a record of the lease: it expired or was evicted",
        )

    def mark_refuted(self, claim_state: ClaimState) -> None:
        """End a lease that the engine has contradicted, and take its claim out of the queue."""
        engine = self.engine.capabilities.engine
        self.lose(claim_state, f"{engine} did not confirm the lease: it was evicted, or forgotten in a failover")
        now = self.runtime.now()
        claim_state.deadline = now + claim_state.claim.ttl_s  # the engine has just renewed the claim
        self.release_later(claim_state, now)

    # The following methods handle the end of a lease.

    def remove(self, claim_state: ClaimState) -> bool:
        """Unregister a lease, so that it is no longer renewed. Return False if it was not registered any more."""
        # If several threads call this, only one of them gets True. That thread has to mark the lease as ended.
        # A client that attaches what it has detached has two states with one id. The old one must not remove the new.
        id = claim_state.claim.id
        if self.claim_states.get(id) is not claim_state or self.claim_states.pop(id, None) is None:
            return False
        self._changed.pop(claim_state, None)
        return True

    def end(self, claim_state: ClaimState, how: str, why: str = "") -> None:
        """Mark a lease as ended, and wake everything that waits for its end."""
        # `how` is "released", "lost", "given up" (the client stopped waiting) or "detached" (the lease passed to
        # another process). `why` is an explanation to show in error messages.
        claim_state.ended, claim_state.why, claim_state.handle = how, why, None
        if self.helper is not None:
            self.helper.drop(claim_state)
        if claim_state.observer is not None:
            claim_state.observer.on_ended(claim_state)
        if claim_state.end_mailboxes:
            for mailbox in list(claim_state.end_mailboxes):
                mailbox.post(Signal(model.NUDGE))
        if claim_state.life is not None:
            step = "gave_up" if how == "given up" else how
            claim_state.report("handed_over" if how == "released" and claim_state.wanted else step, why)

    def lose(self, claim_state: ClaimState, why: str) -> None:
        """Mark a lock as lost, and notify the thread or task that holds it or waits for it."""
        # Does nothing if it was released or lost before.
        if not self.remove(claim_state):
            return
        # Another thread may mark the lock as held at this moment, in `Session.mark_held`. That method sets `admitted`,
        # and then checks whether the lock request was removed. We must use the opposite order: remove the request, and
        # then read `admitted`. At least one of the two threads then sees the other's change.
        if claim_state.admitted:
            self.end_as_lost(claim_state, why)
        else:
            claim_state.mailbox.post(Signal(model.GONE, claim_state.claim.id))

    def end_as_lost(self, claim_state: ClaimState, why: str) -> None:
        """Mark a lease as lost, log a warning, and call the user's functions for lost leases."""
        # Mark the lease as lost first, so that a release at the same moment raises `LeaseLost`.
        self.end(claim_state, "lost", why)
        self.warn("lost %s: %s", f"{claim_state.turnstile.address} (token {claim_state.token})", why)
        if self._by_session and claim_state.first_sent is not None:
            # Some engines keep a lock for as long as its client is connected. The server may therefore still list us
            # as the holder, so release the lock explicitly.
            self.release_later(claim_state, self.runtime.now())
        self.run_lost_callbacks(claim_state)
        claim_state.mailbox.post(Signal(model.LOST, claim_state.claim.id))

    def run_lost_callbacks(self, claim_state: ClaimState) -> None:
        """Call the functions that the user has registered for the loss of a lease, each only once."""
        with contextlib.suppress(IndexError):
            while True:
                self.runtime.notify(claim_state.on_lost.pop(0))

    def release_later(self, claim_state: ClaimState, due: float) -> None:
        """Schedule the lease that ``claim_state`` tracks to be released in the background at the time ``due``."""
        # A release that fails is retried until the engine confirms it, or until the lease has expired anyway.
        if claim_state.deadline == NEVER_S:
            claim_state.deadline = self.runtime.now() + claim_state.claim.ttl_s
        capabilities = self.engine.capabilities
        if self._by_session or not (capabilities.renewed_by_any or capabilities.tied):
            # The claim lives on the client's session, or on a lease that it shares with the client's other claims, and
            # may never expire by itself. So keep retrying the release without a deadline.
            claim_state.deadline = NEVER_S
        claim_state.due = due
        claim_state.check_at = claim_state.hold_until = claim_state.release_at = NEVER_S
        claim_state.under_way = ""
        self.unreleased[claim_state.claim.id] = claim_state
        self.reschedule(claim_state)

    def release_unused(self, claim_state: ClaimState) -> None:
        """Release a lease that no thread or task is using. The request to the server is sent in the background."""
        now = self.runtime.now()  # before the claim is removed, so that an interrupt here loses nothing
        if self.remove(claim_state):
            self.end(claim_state, "released")
            self.release_later(claim_state, now)
