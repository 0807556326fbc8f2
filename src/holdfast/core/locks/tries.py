"""Sends a claim again if it has expired on the way, because the reply took longer than its lease.

The status of such a claim is GONE. That is no refusal: a caller that took it for one would skip its work on a free
lock. So the claim is sent again until the caller's deadline, or without one for the client's patience.

A waiter in the engine's queue has a loop of its own, since its claim can also expire while it waits: see `queueing`.
"""

from ...errors import Unavailable
from ...model import NEVER_S, STATE_GONE, ClaimStatus
from ..claim_state import ClaimState
from ..contention.shared_requests import try_once
from ..session import Session, late_reply_message


class ExpiredOnTheWay(Exception):
    """The cause of an `Unavailable` for a claim that has kept expiring before its reply was read."""


async def try_enter(session: Session, claim_state: ClaimState, deadline: float | None = None) -> ClaimStatus:
    """Send a claim that does not wait, and send it again as `resend_expired` does."""
    status = await try_once(session, claim_state, NEVER_S if deadline is None else deadline)
    return await resend_expired(session, claim_state, status, deadline)


async def resend_expired(
    session: Session,
    claim_state: ClaimState,
    status: ClaimStatus,
    deadline: float | None = None,
    *,
    queues: bool = False,
) -> ClaimStatus:
    """Return the ``status`` of an enter. If the claim has expired on the way, first send it again until it has not.

    Raises `Unavailable` if the claim keeps expiring until ``deadline``, or for the patience if that is None. A caller
    that waits for a lock without a timeout passes infinity. With ``queues``, the claim may wait in the engine's queue.
    """
    now = session.runtime.now
    until = now() + session.patience_s if deadline is None else deadline
    give_up_at = NEVER_S if deadline is None else deadline
    is_overdue = False  # the claim is sent again at least once, so that one pause of this process causes no error
    while status.state is STATE_GONE and not claim_state.ended:
        if is_overdue:
            raise Unavailable(late_reply_message(claim_state)) from ExpiredOnTheWay()
        if queues:
            status = await session.enter(claim_state, nowait=False, give_up_at=give_up_at)
        else:
            status = await try_once(session, claim_state, give_up_at)
        is_overdue = now() >= until
    return status
