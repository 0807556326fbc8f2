"""Who holds a lock, and who waits for it."""

from collections.abc import Sequence
from dataclasses import dataclass

from ...model import ClaimView, Turnstile, WaitedClaim, WaitingPermit
from ..claim_state import ClaimState
from ..session import Session

LEAST_REPORTED_S = 1.0
"""The shortest wait that a holder reports to an engine that cannot time waits. Quick hand-overs cost no request."""

REPORT_AFTER_S = 0.1
"""How long after its admission a holder sends that report, with a renewal."""

MOST_CLAIMS = 256
"""A client with more claims reports no waits, since so many reports would delay its renewals."""


@dataclass(frozen=True, slots=True)
class Claimant:
    """A holder or waiter of a lock, as `Lock.holders`, `Lock.waiters` or `Client.evict` saw it.

    The times are approximate. ``held_s`` may include a wait of under a second, or any wait if the holder's client holds
    or waits for more than 256 locks. On etcd, ZooKeeper and document stores without an exact clock, the times are off
    by as much as the machines' clocks differ.

    - ``owner``: the name of its client, ``host:pid`` by default.
    - ``token``: its token on the engine, which `Client.evict` matches. The holder's `Lease.token` may be lower, because
      a client's callers can share one entry: see `Queue`. A waiter's token is 0 on a quorum.
    - ``payload``: the option ``payload`` of its lock.
    - ``weight``: how many permits it takes. A writer of a read-write lock takes all.
    - ``waited_s``: how long its entry has waited on the engine, or had to wait. A wait inside the client is left out.
    - ``held_s``: how long it has held the lock since, with all callers that share the entry; 0 for a waiter.
    """

    owner: str
    token: int
    payload: bytes
    weight: int
    waited_s: float
    held_s: float


async def look(session: Session, turnstile: Turnstile, *, admitted: bool) -> list[Claimant]:
    """Return the holders or the waiters, in the order of the queue."""
    snapshot = await session.query(turnstile.address, session.engine.look(turnstile))
    views = snapshot.admitted if admitted else snapshot.waiting
    if admitted and not session.engine.capabilities.times_waits and any(map(_may_report, views)):
        views = await _holders_after_reports(session, turnstile, views)
    return [claimant_of(view) for view in views]


async def _holders_after_reports(
    session: Session, turnstile: Turnstile, seen_before: Sequence[ClaimView]
) -> tuple[ClaimView, ...]:
    """Give the holders time to report their waits, and look again."""
    await session.runtime.sleep(3 * REPORT_AFTER_S)
    known_tokens = {view.token for view in seen_before}
    snapshot = await session.call(session.engine.look(turnstile))
    # A holder that is new since the first look has just been admitted, so it has waited for its whole age.
    return tuple(
        view if view.waited_s or view.token in known_tokens else view._replace(waited_s=view.age_s)
        for view in snapshot.admitted
    )


def claimant_of(view: ClaimView) -> Claimant:
    return Claimant(
        owner=view.owner,
        token=view.token,
        payload=view.payload,
        weight=view.weight,
        waited_s=view.age_s - view.held_s,
        held_s=view.held_s,
    )


def _may_report(view: ClaimView) -> bool:
    return not view.waited_s and view.age_s >= LEAST_REPORTED_S


def report_wait(session: Session, claim_state: ClaimState) -> None:
    """Have a new holder's wait stored soon, if the engine cannot time it."""
    asked_at = claim_state.footprint.first_sent
    now = claim_state.validity.admitted_at
    if session.engine.capabilities.times_waits or asked_at is None or claim_state.turnstile.announces:
        return
    if type(claim_state.claim) is WaitingPermit:  # its renewals have to keep that type
        return
    if now - asked_at >= LEAST_REPORTED_S and len(session.claim_states) <= MOST_CLAIMS:
        claim = WaitedClaim(*claim_state.claim)
        claim.waited_s = now - asked_at
        claim_state.replace_claim(claim)
        session.registry.hurry(claim_state, now + REPORT_AFTER_S)
