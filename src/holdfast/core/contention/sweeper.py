"""The sweeper: one background task of a client, which looks after the callers inside its local queues.

Those callers send nothing, and sleep until their timeout. So the sweeper has the engine show that their lock is taken,
and wakes them if the engine falls silent. It also gives out the turns that no caller has passed on, after an interrupt
or because a cohort's holder works for long. It holds no claim.
"""

from collections.abc import Coroutine
from contextlib import suppress
from functools import partial
from typing import Any

from ..._runtime.interface import Mailbox
from ...errors import HoldfastError
from ...model import NEVER_S
from ..claim_rules import QUEUED, QUEUED_UNSURE
from ..session import Session
from .cohort import Cohort
from .local_queue import NUDGE, LocalQueue

SOON_S = 0.05
"""A sweep comes this long after a caller has begun to wait inside. One request then serves all that came meanwhile."""

REST_S = 0.5
"""The time between two sweeps while no caller arrives."""

_QUEUED = (QUEUED, QUEUED_UNSURE)


def call(session: Session, now: float) -> bool:
    """Have a sweep come soon. Return False if no thread can be started."""
    local_queues = session.local_queues
    if now < local_queues.swept_until:
        if local_queues.is_sweeper_resting and (mailbox := local_queues.sweeper) is not None:
            local_queues.is_sweeper_resting = False
            mailbox.post(NUDGE)
        return True
    mailbox = local_queues.sweeper = session.runtime.mailbox()
    local_queues.swept_until = now + 2 * REST_S
    local_queues.is_sweeper_resting = False
    if _spawn(session, _run(session, mailbox), "holdfast-sweeper"):
        return True
    local_queues.swept_until = -NEVER_S
    return False


def _spawn(session: Session, work: Coroutine[Any, Any, None], name: str) -> bool:
    try:
        session.runtime.spawn(work, name)
    except RuntimeError:
        work.close()
        return False
    return True


def check_taken(session: Session, local_queue: LocalQueue, since: float) -> None:
    """Have the renewer find out whether the lock is taken, unless an answer from ``since`` then is here or coming."""
    answers = local_queue.answers
    checked = answers.checked
    answers.read_renewal(checked)
    is_asked = answers.silent_since < NEVER_S
    is_coming = is_asked and checked is not None and checked.phase in _QUEUED and answers.checked_at >= since
    # If a caller has left in the middle of its request, only a check can show that the engine still answers.
    is_abandoned = is_asked and not local_queue.asking
    if is_coming or (answers.taken_at >= since and not is_abandoned):
        return
    for caller in reversed([*local_queue.turns]):  # the newest claim is the most likely to be still waiting
        claim_state = caller.claim_state
        if claim_state.phase in _QUEUED:
            now = answers.checked_at = session.runtime.now()
            answers.checked = claim_state
            answers.note_request(now)
            session.registry.carry_out(claim_state, claim_state.check(now))
            return


def is_silent(session: Session, local_queue: LocalQueue, now: float) -> bool:
    """Return whether an answer is so late that the callers inside have to watch their patience, or to fail fast.

    A merely slow answer must not wake thousands of callers.
    """
    answers = local_queue.answers
    if answers.silent_since == NEVER_S:
        return False
    answers.read_renewal(answers.checked)
    silent_s = now - answers.silent_since
    is_breaker_open = session.outages.open_breaker(local_queue.turnstile.address) is not None
    return silent_s >= (SOON_S if is_breaker_open else session.patience_s / 2)


async def _run(session: Session, mailbox: Mailbox) -> None:
    runtime = session.runtime
    local_queues = session.local_queues
    try:
        while local_queues.sweeper is mailbox and not session.lifecycle.closing:
            local_queues.swept_until = runtime.now() + 4 * REST_S
            await runtime.wait_signal(mailbox, runtime.now() + SOON_S)
            local_queues.is_sweeper_resting = True  # before the sweep, which may miss a caller that comes from now on
            pauses_s = [_sweep(session, local_queue) for local_queue in [*local_queues.values()]]
            pause_s = min(pauses_s, default=NEVER_S)
            if pause_s == SOON_S:
                local_queues.is_sweeper_resting = False
            elif not session.lifecycle.closing:
                is_called = await runtime.wait_signal(mailbox, runtime.now() + REST_S - SOON_S)
                if pause_s == NEVER_S and not is_called:
                    return
    except GeneratorExit:  # a coroutine that is being closed cannot await
        raise
    except BaseException:
        # An event loop that ends cancels the renewer too, which would have sent these leaves.
        for address in [*local_queues]:
            for claim_state in session.registry.withdrawn(address):
                await session.undo(claim_state, 0.0)
        raise
    finally:
        if local_queues.sweeper is mailbox:
            local_queues.swept_until = -NEVER_S
            local_queues.wake_all()  # a caller that is still inside starts another sweeper
            for local_queue in [*local_queues.values()]:
                local_queues.forget_if_empty(local_queue, runtime.now())


def _sweep(session: Session, local_queue: LocalQueue) -> float:
    """Look after one queue, and return how soon it needs the next sweep."""
    now = session.runtime.now()
    local_queue.sweep(now)
    if not local_queue.number_inside:
        session.local_queues.forget_if_empty(local_queue, now)
        return REST_S if now < local_queue.overload.until else NEVER_S
    answers = local_queue.answers
    for caller in [*local_queue.turns]:
        answers.follow(caller.claim_state, now)
    # A congested queue always has a newcomer, and its own requests bring answers.
    is_check_due = not local_queue.is_congested(now) or now >= answers.taken_at + REST_S
    if is_check_due:
        check_taken(session, local_queue, local_queue.last_arrival_at)
    if is_silent(session, local_queue, now):
        _raise_alarm(session, local_queue)
    _start_probe(session, local_queue, now)
    is_answer_awaited = now < answers.silent_since + session.patience_s / 2 < NEVER_S
    is_cohort_open = isinstance(lender := local_queue.lender, Cohort) and now < lender.ends_at
    return SOON_S if is_answer_awaited or is_cohort_open else REST_S


def _raise_alarm(session: Session, local_queue: LocalQueue) -> None:
    """Tell the callers inside of an outage, and again when its breaker opens."""
    silent_since = local_queue.answers.silent_since
    outage = silent_since, session.outages.open_breaker(local_queue.turnstile.address) is not None
    if outage != local_queue.alarmed_by:
        local_queue.alarmed_by = outage
        local_queue.wake_all()


def _start_probe(session: Session, local_queue: LocalQueue, now: float) -> None:
    """Ask a silent engine. For ``fail_fast_s``, a look counts, unlike a renewal or an enter with a short timeout."""
    local_queues = session.local_queues
    has_newcomer = local_queue.last_arrival_at >= max(local_queue.probed_at, local_queue.answers.answered_at)
    if has_newcomer and now >= max(local_queue.answers.silent_since + REST_S, local_queues.probed_until):
        local_queue.probed_at = now
        local_queues.probed_until = now + 2 * session.patience_s  # in case the probe is cancelled before it begins
        _spawn(session, _probe(session, local_queue), "holdfast-probe")


async def _probe(session: Session, local_queue: LocalQueue) -> None:
    """Look at the lock's queue. A failure counts for the breaker, and an answer may show that the lock is busy."""
    turnstile = local_queue.turnstile
    request = session.engine.look(turnstile)
    sent = session.runtime.now()
    try:
        with suppress(HoldfastError):  # the callers learn of an outage by the silence
            queue = await session.retry(request.op, partial(session.runtime.call, request), address=turnstile.address)
            is_taken = queue.waiting or sum(claim.weight for claim in queue.admitted) >= turnstile.capacity
            # On a slow backend, the enter ahead may lose races for a long time. That is a busy lock, and no outage.
            if is_taken and session.continuity.progress_at >= local_queue.answers.silent_since:
                local_queue.end_silence(session.runtime.now(), taken_at=sent)
    finally:
        session.local_queues.probed_until = -NEVER_S
