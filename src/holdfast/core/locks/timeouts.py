"""When a wait for a lock ends, and the errors that say why the lock was not acquired."""

from ...errors import AcquireTimeout
from ...model import NEVER_S, Claim, Turnstile
from ..claim_state import ClaimState
from ..session import Session

LEAST_WAIT_S = 0.01
"""A caller that cannot outlast a recovery delay still waits this long, so that its retries do not flood the server."""

_SHOWS_HOLDERS = {
    "rwlock": "rwlock.write().holders()",
    "semaphore": "semaphore.holders()",
    "election": "election.leader()",
}


def fails_early_at(session: Session, claim_state: ClaimState, deadline: float) -> float:
    """Return from when ``fail_fast_s`` ends a wait whose ``deadline`` is within a recovery delay, or infinity."""
    if claim_state not in session.fail_fast_waiters:
        return NEVER_S
    continuity = session.continuity
    delay_s, _ = continuity.delay_of(claim_state.turnstile, claim_state.claim.ttl_s)
    if not delay_s or session.runtime.now() + delay_s <= deadline:
        return NEVER_S
    return continuity.noticed_at + session.outages.fail_fast_s


def wait_ends_at(session: Session, claim_state: ClaimState, deadline: float) -> float:
    """Return until when a waiter sleeps. Its requests keep ``deadline``, so that a slow reply is no outage."""
    early_at = fails_early_at(session, claim_state, deadline)
    return deadline if early_at >= deadline else min(deadline, max(early_at, session.runtime.now() + LEAST_WAIT_S))


def must_give_up(session: Session, claim_state: ClaimState, until: float, deadline: float) -> bool:
    """Return whether a waiter that has slept ``until`` then gives up. The recovery delay may have ended early."""
    return until == deadline or fails_early_at(session, claim_state, deadline) <= until


def held_back(session: Session, turnstile: Turnstile, ttl_s: float) -> str:
    """Return a clause that says why a lock is held back and for how long, or nothing if it is not."""
    wait_s, why = session.continuity.delay_of(turnstile, ttl_s)
    return f"is held back for {wait_s:.1f} s more, since a lost lease may still be in use ({why})" if wait_s else ""


def held_back_error(session: Session, turnstile: Turnstile, ttl_s: float, ending: str = "") -> AcquireTimeout | None:
    """Return the error for a lock that is held back, or None if it is not. ``ending`` is added to the message."""
    wait_s, _ = session.continuity.delay_of(turnstile, ttl_s)
    held_back_text = wait_s and held_back(session, turnstile, ttl_s)
    if not held_back_text:
        return None
    error = AcquireTimeout(f"{turnstile.address} {held_back_text}{ending}")
    error.held_back_s = wait_s
    return error


def refusal_of(session: Session, turnstile: Turnstile, ttl_s: float) -> AcquireTimeout:
    """Return the error for a lock that was not free at once."""
    error = held_back_error(session, turnstile, ttl_s)
    return error or AcquireTimeout(f"{turnstile.address} is taken by another holder{_how_to_see(turnstile)}")


def report_refusal(session: Session, turnstile: Turnstile, weight: int, ttl_s: float) -> None:
    """Tell the hooks of a call that was refused before it had a claim."""
    if (reporter := session.new_reporter()) is not None:
        reporter.step("refused", turnstile, Claim("", weight, ttl_s), token=0)


def timeout_of(session: Session, claim_state: ClaimState) -> AcquireTimeout:
    """Return the error for a claim that was not admitted in time."""
    return timeout_for(
        session, claim_state.turnstile, claim_state.claim.ttl_s, heeds_delay=claim_state.terms.heeds_delay
    )


def timeout_for(session: Session, turnstile: Turnstile, ttl_s: float, *, heeds_delay: bool) -> AcquireTimeout:
    """Do as `timeout_of` does, for a caller that may have no claim."""
    error = (
        held_back_error(session, turnstile, ttl_s, "; this client has left the lock's queue") if heeds_delay else None
    )
    return error or AcquireTimeout(f"{turnstile.address} was not free in time{_how_to_see(turnstile)}")


def _how_to_see(turnstile: Turnstile) -> str:
    """Return advice in place of the holder's name, which would cost each of many callers another request."""
    # The caller may have no object with `holders`: sets of locks, `once` and decorators take such locks too.
    call = f"hf.lock({turnstile.name!r}).holders()" if turnstile.kind == "lock" else _SHOWS_HOLDERS.get(turnstile.kind)
    # No call shows the holders of the other kinds, such as the lock of a store's map.
    return f" ({call} or `holdfast status` shows who has it)" if call else ""
