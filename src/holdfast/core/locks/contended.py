"""Acquiring a lock beside other callers of the same client: by a claim that one of them passes on, or in a turn."""

from functools import partial

from ..._insides.threads_and_tasks import ThreadOrTask
from ...contract import UnfitServer
from ...errors import Unavailable
from ...hooks.event import inside_counter
from ...model import NEVER_S, STATE_WAITING, ClaimStatus, SharedClaim, Turnstile
from ..claim_rules import NEW, QUEUED
from ..claim_state import ClaimState
from ..contention import local_waiting, sweeper
from ..contention.cohort import Cohort
from ..contention.local_queue import NUDGE, LocalCaller, LocalQueue, requests_at_once
from ..contention.local_waiting import GRACE_S
from ..outages import FAIR_TRY_S
from ..session import Session
from .queueing import has_lost_races_for_taken_lock, must_listen_first, wait_for_admission, wait_in_queue
from .timeouts import must_give_up, timeout_of, wait_ends_at

RETRY_S = 0.05

SHARED_KINDS = ("lock", "rwlock")
"""The kinds whose exclusive claims serve a cohort. A semaphore may grow while its only permit is held."""

FIRST_FOLLOWERS = 8
"""How many spare tokens a claim asks for, beyond twice the holders of the last cohort."""

_WAITING = ClaimStatus(STATE_WAITING)


def local_queue_of(
    session: Session, claim_state: ClaimState, thread_or_task: ThreadOrTask | None = None
) -> LocalQueue | None:
    """Return the local queue of a claim's lock, or None if this claim must not be kept inside.

    ``thread_or_task`` is the caller's, if it has looked that up already.
    """
    turnstile = claim_state.turnstile
    footprint = claim_state.footprint
    must_be_seen = turnstile.announces or turnstile.kind == "election"
    may_be_queued = claim_state.phase is not NEW or footprint.first_sent is not None or footprint.outcome_unknown
    is_probe = session.outages.ends_retries(turnstile.address)
    has_had_place = claim_state.validity.deadline != NEVER_S  # it has had its turn, and must not take another's claim
    if must_be_seen or may_be_queued or has_had_place or is_probe:
        return None
    local_queue = session.local_queues.get(turnstile.address)
    if local_queue is None:
        return local_queue_for(session, turnstile)
    # A signal handler or a finalizer cannot wait behind the call that it has interrupted.
    listed = local_queue.callers.get(thread_or_task or session.runtime.thread_or_task())
    if listed is not None and listed.claim_state.ended:  # its clean-up was interrupted
        local_queue.remove(listed, session.runtime.now())
        return local_queue
    return local_queue if listed is None or listed.claim_state is claim_state else None


def local_queue_for(session: Session, turnstile: Turnstile) -> LocalQueue:
    """Make a local queue for a lock, and return it. If the lock has one already, return that."""
    capabilities = session.engine.capabilities
    count_inside = inside_counter(session.hooks, capabilities.engine, turnstile)
    local_queue = LocalQueue(turnstile, requests_at_once(capabilities), partial(_asks_singly, session), count_inside)
    return session.local_queues.setdefault(turnstile.address, local_queue)


def _asks_singly(session: Session) -> bool:
    """Return whether each lock may have only one enter under way. Callers that subscribe together lose their order."""
    return session.enters.is_full or must_listen_first(session)


async def wait_among_others(
    session: Session, claim_state: ClaimState, deadline: float, local_queue: LocalQueue, thread_or_task: ThreadOrTask
) -> None:
    """Wait until the claim is admitted, or has been replaced by another caller's that is."""
    runtime = session.runtime
    # The caller of a sticky lock comes with its turn.
    if (listed := local_queue.callers.get(thread_or_task)) is not None:
        await queue_in_turn(session, local_queue, listed)
        return
    caller = LocalCaller(claim_state, thread_or_task, runtime.mailbox(), runtime.now(), deadline)
    try:
        _allow_sharing(session, caller)
        await wait_for_turn(session, local_queue, caller)
        claim_state.stop_expecting()
        cohort = claim_state.observer  # it comes with an admitted claim
        if not isinstance(cohort, Cohort):
            await queue_in_turn(session, local_queue, caller)
        elif claim_state.phase is not QUEUED or claim_state.footprint.waited or runtime.now() >= cohort.ends_at:
            # The claim has become doubtful or old. Any signal has a waiter renew it, and enter anew if it is gone.
            session.outages.end_new_call()
            claim_state.mailbox.post(NUDGE)
            await _wait_for_engine(session, local_queue, caller, has_place=True, trusts_signal=False)
        local_waiting.leave(session, local_queue, caller, None)
    except BaseException as error:
        claim_state.stop_expecting()
        local_waiting.leave(session, local_queue, caller, error)
        raise


def _allow_sharing(session: Session, caller: LocalCaller) -> None:
    """Let a new caller use the claims of others, and others its own, unless its recipe needs the very claim."""
    claim_state = caller.claim_state
    # A rate limit's permit is never released, and the helper process knows a lease only by the id of its claim.
    if claim_state.observer or not claim_state.terms.heeds_delay or session.renewer.helper_process is not None:
        return
    claim = claim_state.claim
    turnstile = claim_state.turnstile
    caller.options = turnstile.capacity, claim.weight, claim.ttl_s, claim.payload
    has_spare_tokens = bool(session.engine.capabilities.spare_tokens)
    caller.shares = has_spare_tokens and caller.is_exclusive and turnstile.kind in SHARED_KINDS
    claim_state.expect_claim()


async def wait_for_turn(session: Session, local_queue: LocalQueue, caller: LocalCaller) -> None:
    """Join the queue, and wait for a turn or a claim. Raises `AcquireTimeout` or `Unavailable`.

    However this ends, the caller has to call `local_waiting.leave`.
    """
    claim_state = caller.claim_state
    local_queue.add(caller)
    session.local_queues.keep(local_queue, caller.arrived_at)
    while caller.turn_at == NEVER_S:
        if caller.room <= 1 or local_queue.is_full:  # or else it may just be paced
            claim_state.report("waiting")
        until = wait_ends_at(session, claim_state, caller.deadline)
        is_served = await local_waiting.wait_inside(session, local_queue, caller, until)
        if not is_served and must_give_up(session, claim_state, until, caller.deadline):
            claim_state.report("waiting")
            raise timeout_of(session, claim_state)


async def queue_in_turn(session: Session, local_queue: LocalQueue, caller: LocalCaller) -> None:
    """Wait in the engine's queue, as a caller that has a turn. Once admitted, it may begin a cohort."""
    claim_state = caller.claim_state
    caller.uses_turn = True
    if caller.was_inside:
        local_queue.give_turns(session.runtime.now())  # a newcomer may have waited for this caller to wake
    if local_queue.counts_as_queued(caller):
        session.outages.end_new_call()
    leads_cohort = caller.shares and claim_state.observer is None
    if leads_cohort:
        claim_state.may_hold_at_once = False  # its token depends on how many callers will follow it
    has_place = claim_state.footprint.waited  # that of a caller that has given up
    if has_place:
        local_queue.asking.discard(caller)
    elif leads_cohort:
        _ask_for_spare_tokens(local_queue, claim_state)
    await _wait_for_engine(session, local_queue, caller, has_place=has_place, trusts_signal=True)
    now = session.runtime.now()
    if leads_cohort and Cohort.begin(session.registry, local_queue, caller, now):
        sweeper.call(session, now)  # it ends the cohort on time if a holder works for long


def _ask_for_spare_tokens(local_queue: LocalQueue, claim_state: ClaimState) -> None:
    claim = SharedClaim(*claim_state.claim)
    # Where each token costs a write, a long queue must not buy many more than its cohorts have time for.
    claim.followers = min(local_queue.number_inside, 2 * local_queue.last_cohort + FIRST_FOLLOWERS)
    claim_state.replace_claim(claim)


def pass_place_on(session: Session, local_queue: LocalQueue, caller: LocalCaller) -> None:
    """Leave the waiting claim of a caller that gives up to the next caller inside, if that can use it."""
    # A heavy claim that went from caller to caller would keep out, for ever, lighter ones for which the lock has room.
    if caller.options is None or caller.weight > 1:
        return
    now = session.runtime.now()
    heir = local_queue.next_inside(now)
    if heir is None or heir.options != caller.options or not heir.claim_state.may_inherit:
        return
    local_queue.answers.read_renewal(caller.claim_state)
    would_overtake = [*local_queue.turns][-1:] != [caller]
    # The heir may time out without any request of its own, so the lock must be known to have been taken for it.
    if would_overtake or local_queue.answers.taken_at < heir.arrived_at:
        return
    if session.registry.pass_on(caller.claim_state, heir.claim_state, now):
        local_queue.give_place(heir, now)


async def _wait_for_engine(
    session: Session, local_queue: LocalQueue, caller: LocalCaller, *, has_place: bool, trusts_signal: bool
) -> None:
    """Send the caller's claim unless it ``has_place``, and wait for its admission. Tell the queue of each outcome."""
    claim_state = caller.claim_state
    answers = local_queue.answers
    deadline = caller.deadline
    pass_on = partial(pass_place_on, session, local_queue, caller)

    def on_entered(status: ClaimStatus) -> None:
        was_full = local_queue.is_full
        local_queue.note_entered(caller, session.runtime.now(), status)
        if session.hooks and local_queue.is_full and not was_full:
            for paced in local_queue.callers_inside():  # later callers report their wait themselves
                paced.claim_state.report("waiting")

    while True:
        enter_until = _enter_until(session, local_queue, caller) if caller.was_inside else deadline
        try:
            if has_place:
                await wait_for_admission(session, claim_state, deadline, _WAITING, pass_on, trusts_signal=trusts_signal)
            else:
                await wait_in_queue(session, claim_state, deadline, enter_until, on_entered, pass_on)
            return
        except Unavailable as error:
            has_place = False
            now = session.runtime.now()
            answers.read_renewal(claim_state)
            is_busy = has_lost_races_for_taken_lock(claim_state, error)
            if is_busy:
                answers.note_answer(now, taken_at=caller.turn_at)
            else:
                answers.note_failure(caller.turn_at, error, was_cut_short=now >= deadline)
                is_busy = caller.was_inside and await _is_part_of_wait(session, local_queue, caller, error)
            if not is_busy:
                raise
            if session.runtime.now() >= deadline:
                raise timeout_of(session, claim_state) from error


def _enter_until(session: Session, local_queue: LocalQueue, caller: LocalCaller) -> float:
    """Return until when a caller that has waited inside may retry its enter."""
    answers = local_queue.answers
    until = caller.deadline
    now = session.runtime.now()
    has_grace = answers.failure is None or local_queue.is_congested(now)
    if answers.taken_at < caller.arrived_at and has_grace:  # the answer decides between a lease and a timeout
        until = max(until, now) + GRACE_S
    # A request that its caller's timeout has cut short shows no outage while the backend answers. Without this, an
    # enter that loses races would end after the patience, whereas that of a lone caller goes on.
    is_answering = not answers.has_lost_patience and now < session.continuity.progress_at + FAIR_TRY_S
    if answers.failure is None or is_answering:
        return until
    # In an outage, the patience must not begin anew with each turn.
    patience_ends_at = local_waiting.patience_ends_at(session, local_queue, caller)
    return patience_ends_at if patience_ends_at < caller.deadline else until


async def _is_part_of_wait(session: Session, local_queue: LocalQueue, caller: LocalCaller, error: Unavailable) -> bool:
    """Return whether a failed request is part of a caller's wait, so that it tries again or else times out."""
    now = session.runtime.now()
    answers = local_queue.answers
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
