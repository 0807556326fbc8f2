"""Withdrawing the claim of a caller that has failed or given up, and how long that caller waits for the leave."""

import itertools

from ..._runtime.interface import LEASE_LOST
from ...errors import HoldfastError, Unavailable
from ..claim_rules import NEW
from ..claim_state import ClaimState
from ..contention.local_queue import LocalQueue
from ..contention.local_waiting import GRACE_S
from ..patience import FirmDeadline
from ..session import Session

POLL_S = 0.02

QUICK_POLLS = 20
"""The first polls for leaves have no pause, so that a timeout is not late on an engine in memory."""


async def withdraw(session: Session, claim_state: ClaimState, error: BaseException) -> None:
    """Withdraw the claim of a caller that has failed or given up. Under overload, a timeout does not wait for that."""
    if error.args == (LEASE_LOST,):  # an outer block has to stop now, and the engine may be out of reach
        session.registry.drop(claim_state)
        return
    local_queue = session.local_queues.get(claim_state.turnstile.address)
    if local_queue is None or session.runtime.now() >= local_queue.overload.until:
        await undo_after(session, claim_state, error)
        return
    if not isinstance(error, HoldfastError):  # whatever has cancelled this caller may have cancelled the renewer too
        await session.undo_after(claim_state, error)
    elif claim_state.phase is NEW and claim_state.footprint.first_sent is None:
        # Most callers of a spike end here, with a claim that no list and no engine knows.
        claim_state.handle = None
        claim_state.note_failure(error)
        claim_state.report("gave_up")
    else:
        claim_state.note_failure(error)
        session.registry.drop(claim_state)
    if not local_queue.callers and not isinstance(error, Unavailable | GeneratorExit):
        await session.runtime.shield(_outwait_leaves(session, local_queue), GRACE_S)


async def undo_after(
    session: Session, claim_state: ClaimState, error: BaseException, deadline: float | None = None
) -> None:
    """Do as `Session.undo_after` does, but in the background if the leave would hang too, or overrun ``deadline``."""
    would_hang = isinstance(error, Unavailable) and session.outages.open_breaker(claim_state.turnstile.address)
    if would_hang or isinstance(deadline, FirmDeadline):
        claim_state.note_failure(error)
        session.registry.drop(claim_state)
    else:
        await session.undo_after(claim_state, error)


async def _outwait_leaves(session: Session, local_queue: LocalQueue) -> None:
    """Have the last of many callers wait for the others' leaves. The program may end next, or expect a free lock."""
    until = session.runtime.now() + GRACE_S
    pauses = itertools.chain([0.0] * QUICK_POLLS, itertools.repeat(POLL_S))
    while not local_queue.callers and session.runtime.now() < until:
        if not session.registry.withdrawn(local_queue.turnstile.address):
            return
        await session.runtime.sleep(next(pauses))
