"""Waiting for a lock beside other callers of the same client: for a turn, and then in the engine's queue.

That a caller has waited inside the process must not change how an outage or a slow engine ends its call.
"""

from __future__ import annotations

from functools import partial

from ...contract import UnfitServer
from ...errors import Unavailable
from ...hooks.event import inside_counter
from ...model import NEVER_S, ClaimStatus
from ..claim_rules import NEW
from ..claim_state import ClaimState
from ..contention import local_waiting
from ..contention.local_queue import LocalCaller, LocalQueue
from ..contention.local_waiting import GRACE_S, POLL_S
from ..contention.overload import CROWDED_FROM, Overload
from ..session import Session
from .queueing import has_lost_races_for_taken_lock, must_listen_first, wait_in_queue
from .timeouts import must_give_up, timeout_of, wait_ends_at

RETRY_S = 0.05


def local_queue_of(session: Session, claim_state: ClaimState) -> LocalQueue | None:
    """Return the local queue of a claim's lock, or None if this claim must not be kept inside."""
    turnstile = claim_state.turnstile
    footprint = claim_state.footprint
    must_be_seen = turnstile.announces or turnstile.kind == "election"
    may_be_queued = claim_state.phase is not NEW or footprint.first_sent is not None or footprint.outcome_unknown
    is_probe = session.outages.ends_retries(turnstile.address)
    if must_be_seen or may_be_queued or is_probe:
        return None
    if (local_queue := session.local_queues.get(turnstile.address)) is not None:
        return local_queue
    capabilities = session.engine.capabilities
    overload = Overload(session.long_queue, capabilities.hand_over_trips)
    count_inside = inside_counter(session.hooks, capabilities.engine, turnstile)
    local_queue = LocalQueue(turnstile, overload, partial(_asks_singly, session), count_inside)
    return session.local_queues.setdefault(turnstile.address, local_queue)


def _asks_singly(session: Session) -> bool:
    """Return whether each lock may have only one enter under way. Callers that subscribe together lose their order."""
    return session.renewer.enters.is_full or must_listen_first(session)


async def wait_among_others(
    session: Session, claim_state: ClaimState, deadline: float, local_queue: LocalQueue
) -> None:
    """Wait inside the process for a turn, and then in the engine's queue."""
    claim = claim_state.claim
    lasts_s = max(claim.ttl_s, claim_state.terms.period_s)
    runtime = session.runtime
    caller = LocalCaller(claim_state.turnstile, claim.weight, lasts_s, runtime.mailbox(), runtime.now(), deadline)
    caller.claim_state = claim_state
    try:
        # A rate limit's permit is never released.
        local_waiting.arrive(session, local_queue, caller, held_s=0.0 if claim_state.terms.heeds_delay else lasts_s)
        while caller.turn_at == NEVER_S:
            if caller.room <= 1 or caller.arrived_at < local_queue.overload.until:  # or else it may just be paced
                claim_state.report("waiting")
            until = wait_ends_at(session, claim_state, deadline)
            has_turn = await local_waiting.wait_for_turn(session, local_queue, caller, until)
            if not has_turn and must_give_up(session, claim_state, until, deadline):
                claim_state.report("waiting")
                raise timeout_of(session, claim_state)
        await queue_in_turn(session, claim_state, local_queue, caller)
    except BaseException as error:
        local_waiting.leave(session, local_queue, caller, error)
        raise
    local_waiting.leave(session, local_queue, caller, None)


async def queue_in_turn(
    session: Session, claim_state: ClaimState, local_queue: LocalQueue, caller: LocalCaller
) -> None:
    """Wait in the engine's queue, as a caller that has a turn."""
    answers = local_queue.answers
    deadline = caller.deadline
    caller.uses_turn = True
    if caller.was_inside:
        local_queue.give_turns(session.runtime.now())  # a newcomer may have waited for this caller to wake
    if caller.turn_at < local_queue.overload.until:
        claim_state.replace_claim(claim_state.claim._replace(id=session.new_id(CROWDED_FROM)))
    if local_queue.counts_as_queued(caller):
        session.outages.end_new_call()

    def note_answer(status: ClaimStatus) -> None:
        local_queue.note_answer(caller, session.runtime.now(), status)

    while True:
        enter_until = _enter_until(session, local_queue, caller) if caller.was_inside else deadline
        try:
            await wait_in_queue(session, claim_state, deadline, enter_until, note_answer)
            return
        except Unavailable as error:
            now = session.runtime.now()
            answers.read_renewal(claim_state)
            is_busy = has_lost_races_for_taken_lock(claim_state, error)
            if is_busy:
                answers.note_answer(now, taken_at=caller.turn_at)
            else:
                answers.note_failure(caller.turn_at, error, was_cut_short=now >= deadline)
                is_busy = await _is_part_of_wait(session, local_queue, caller, error)
            if not is_busy:
                raise
            if session.runtime.now() >= deadline:
                raise timeout_of(session, claim_state) from error


def _enter_until(session: Session, local_queue: LocalQueue, caller: LocalCaller) -> float:
    """Return until when a caller that has waited inside may retry its enter."""
    answers = local_queue.answers
    until = caller.deadline
    if answers.taken_at < caller.arrived_at:  # the answer decides between a lease and a timeout, as inside
        until = max(until, session.runtime.now()) + GRACE_S
    if answers.failure is None:
        return until
    # In an outage, the patience must not begin anew with each turn.
    patience_ends_at = local_waiting.patience_ends_at(session, local_queue, caller)
    return patience_ends_at if patience_ends_at < caller.deadline else until


async def _is_part_of_wait(session: Session, local_queue: LocalQueue, caller: LocalCaller, error: Unavailable) -> bool:
    """Return whether a failed request is part of a caller's wait, so that it tries again or else times out."""
    now = session.runtime.now()
    answers = local_queue.answers
    if not caller.was_inside:
        return now >= caller.deadline and await _others_found_taken(session, local_queue, caller)
    if isinstance(error, UnfitServer) or session.outages.ends_retries(local_queue.turnstile.address):
        return False
    if now < caller.deadline:
        if now >= local_waiting.patience_ends_at(session, local_queue, caller):
            return False
        await session.runtime.sleep(RETRY_S)
        now = session.runtime.now()
    return now < caller.deadline or (
        answers.taken_at >= caller.arrived_at and not local_waiting.is_cut_off(session, local_queue, caller)
    )


async def _others_found_taken(session: Session, local_queue: LocalQueue, caller: LocalCaller) -> bool:
    """Return whether the others of a crowd have found the lock taken, while a caller's own request ran out of time."""
    now = session.runtime.now
    grace_until = now() + GRACE_S
    local_queue.remove(caller, now())  # the next caller may bring the answer
    while now() < local_queue.surveyed_until:
        local_queue.answers.read_renewal(local_queue.answers.checked)
        if local_queue.answers.taken_at >= max(caller.arrived_at, now() - session.patience_s):
            return True
        if now() >= grace_until or not any(other.was_inside for other in local_queue.callers.copy()):
            break
        await session.runtime.sleep(POLL_S)
    return False
