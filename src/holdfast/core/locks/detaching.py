"""Passing a lease to another process: `detach` turns it into a text, and `attach` takes it over.

A message may be delivered twice, and an engine renews a claim for whoever names it. So a process that attaches also
takes the lease's *ticket*, a lock that is named after the claim, and relies on the lease only while it has both.
"""

from __future__ import annotations

import base64
import json
from dataclasses import dataclass
from typing import Any, NamedTuple

from ...errors import LeaseLost, Misuse, Unsupported
from ...model import NEVER_S, Claim, State, Turnstile
from ..claim_state import DETACHED, ClaimState, confirms, lost_message
from ..eviction import remove_claim
from ..listeners import ClaimObserver
from ..session import Session
from .lease import LeaseBase

PREFIX = "hf1."

RENEWAL_POLL_S = 0.005

TICKET_TTLS = 2
"""A ticket lasts this many TTLs of its lease, so that it is still there when a lease without renewals has expired."""


class Detached(NamedTuple):
    """A lease on its way to this process."""

    claim_state: ClaimState
    hold_s: float | None
    """How much of ``max_hold_s`` was left when the lease was detached."""
    last_ticket: str
    """The id of the claim with which the sender had the ticket, if it had attached the lease itself."""


async def let_go(session: Session, claim_state: ClaimState) -> None:
    """Renew a lease for the last time, and leave it to expire. It then outlives this client."""
    engine = session.engine.capabilities
    if engine.ttl_s is not None or engine.tied:
        raise Unsupported(
            f"this lease cannot be handed to another process, because the {engine.engine} engine ties each "
            "lease to its client's session"
        )
    if type(claim_state) is not ClaimState:
        raise Misuse(
            "the lease of a lock with sticky=True cannot be handed to another process; create the lock with "
            "sticky=False to allow that"
        )
    if claim_state.ended or claim_state.is_over(session.runtime.now()):
        raise LeaseLost(lost_message(claim_state))
    helper = session.renewer.helper
    if helper is not None:
        helper.drop(claim_state)
    inbox = claim_state.claim.inbox
    claim_state.describe(claim_state.claim._replace(inbox=""))
    try:
        while claim_state.renewing:  # that renewal names the inbox, and would tie the claim to this client again
            await session.runtime.sleep(RENEWAL_POLL_S)
        await session.renew_one(claim_state)
    except BaseException:
        # The lease stays ours. Its next renewal tells the engine the inbox again.
        claim_state.describe(claim_state.claim._replace(inbox=inbox))
        if helper is not None and claim_state.is_renewed:
            helper.add(claim_state)
        raise
    session.detach(claim_state)
    if claim_state.phase is not DETACHED:  # it has ended by this reply, or while that was awaited
        raise LeaseLost(lost_message(claim_state))


async def detach(session: Session, lease: LeaseBase) -> str:
    """Stop renewing a lease without releasing it, and return the text with which another process can attach it."""
    claim_state = lease._claim_state  # pyright: ignore[reportPrivateUsage]
    if len(lease._shares) > 1 and lease.is_held:  # pyright: ignore[reportPrivateUsage]
        raise Misuse("a reentrant lock cannot be detached while it is acquired several times: release the others first")
    await let_go(session, claim_state)
    # Whoever releases the lease has to know whether a delayed request of this client could bring the claim back.
    terms: dict[str, Any] = {"unknown": claim_state.needs_tombstone}
    if claim_state.ticket is not None:
        terms["ticket"] = claim_state.ticket.claim.id
    if claim_state.max_hold_s is not None:
        hold_s = claim_state.hold_until - session.runtime.now()  # more than `max_hold_s` after an extension
        terms |= {"max_hold_s": max(claim_state.max_hold_s, hold_s), "hold_s": hold_s}
    claim, turnstile = claim_state.claim, claim_state.turnstile
    # Earlier versions refuse more fields. They read the last as "renew the lease", so `terms` must never be empty.
    fields = [session.engine.identity, turnstile.kind, turnstile.name, turnstile.capacity, claim.id, claim.weight,
              claim.ttl_s, claim_state.token, claim_state.openings, terms]  # fmt: skip
    return PREFIX + base64.urlsafe_b64encode(json.dumps(fields).encode()).decode()


def parse(session: Session, text: str) -> Detached:
    """Return the lease that `detach` made into ``text``. Raises `Misuse` for any other text, or another engine's."""
    try:
        if not text.startswith(PREFIX):
            raise ValueError(text)
        identity, kind, name, capacity, claim_id, weight, ttl_s, token, openings, last = json.loads(
            base64.urlsafe_b64decode(text.removeprefix(PREFIX))
        )
        terms: dict[str, Any] = {} if isinstance(last, bool) else {**last}
    except (ValueError, TypeError, AttributeError):
        raise Misuse("attach() takes the text that Lease.detach() returned, unchanged") from None
    if identity != session.engine.identity:
        raise Misuse(
            f"attach() cannot take over this lease: it belongs to another engine ({identity}), but this "
            f"client is connected to {session.engine.identity}"
        )
    turnstile, claim = Turnstile(kind, name, capacity), Claim(claim_id, weight, ttl_s, session.runtime.inbox)
    claim_state = session.new_claim_state(turnstile, weight, ttl_s, max_hold_s=terms.get("max_hold_s"), claim=claim)
    claim_state.resume(token, openings, terms.get("unknown", True))
    return Detached(claim_state, terms.get("hold_s"), terms.get("ticket", ""))


async def attach(session: Session, detached: Detached) -> None:
    """Take over a lease, and renew it from now on.

    Raises `LeaseLost` if it has ended, or has been attached before. After any other error, the call can be repeated.
    """
    claim_state = detached.claim_state
    turnstile = Turnstile("lock", f"attached:{claim_state.claim.id}", 1)
    ticket = session.new_claim_state(turnstile, 1, TICKET_TTLS * claim_state.claim.ttl_s, guards=False)
    ticket.life = None
    try:
        await _take_ticket(session, ticket, detached)
        hold_until = await _hold_until(session, detached)
        token = claim_state.token
        if not confirms(await session.renew_one(claim_state), token) or not session.stands(ticket):
            raise LeaseLost(lost_message(claim_state, "it ended before it was attached"))
    except BaseException as error:
        claim_state.life = None  # for hooks, it has never been this client's
        session.detach(claim_state)
        await session.undo_after(ticket, error)
        raise
    claim_state.depend_on(ticket)
    claim_state.observer = ticket.observer = _Together(session, claim_state, ticket)
    session.mark_held(ticket)
    session.mark_held(claim_state, hold_until)


async def _take_ticket(session: Session, ticket: ClaimState, detached: Detached) -> None:
    for failed in list(session.renewer.unreleased.values()):
        if failed.turnstile == ticket.turnstile:  # an earlier attempt of this client, whose release is still to be sent
            await session.call(session.engine.leave(ticket.turnstile, failed.claim.id, True))
    # Queue behind the sender's ticket before removing it, so that the lock is never free for a copy of an older text.
    status = await session.enter(ticket, nowait=not detached.last_ticket)
    if status.state is State.WAITING:
        await remove_claim(session, ticket.turnstile, detached.last_ticket)
        status = await session.renew_one(ticket)
    if status.state is not State.ADMITTED:
        raise LeaseLost(
            lost_message(detached.claim_state, "it has been attached before, and a lease has only one holder")
        )


async def _hold_until(session: Session, detached: Detached) -> float:
    """Return when the lease's ``max_hold_s`` is over. The time since it was detached counts, by the engine's clock."""
    if detached.hold_s is None:
        return NEVER_S
    claim_state, asked_at = detached.claim_state, session.runtime.now()
    snapshot = await session.call(session.engine.look(claim_state.turnstile))
    left_s = next((view.remaining_s for view in snapshot.claims if view.id == claim_state.claim.id), NEVER_S)
    hold_until = asked_at + detached.hold_s - max(0.0, claim_state.claim.ttl_s - left_s)
    if hold_until <= session.runtime.now():
        await session.call(session.engine.leave(claim_state.turnstile, claim_state.claim.id, True))
        raise LeaseLost(
            lost_message(claim_state, f"its max_hold_s={claim_state.max_hold_s} was over before it was attached")
        )
    return hold_until


@dataclass(frozen=True, slots=True)
class _Together(ClaimObserver):
    """Ends an attached lease and its ticket together."""

    session: Session
    lease: ClaimState
    ticket: ClaimState

    def on_ended(self, claim_state: ClaimState) -> None:
        renewer = self.session.renewer
        if claim_state is self.ticket:
            renewer.lose(self.lease, f"its ticket {self.ticket.turnstile.address} has ended: {self.ticket.why}")
        elif claim_state.ended == "released" and claim_state.first_sent is None:
            renewer.release_unused(self.ticket)
        elif not self.ticket.ended:
            # The engine may still have the lease, so the ticket has to go on refusing copies of the text.
            self.session.detach(self.ticket)
