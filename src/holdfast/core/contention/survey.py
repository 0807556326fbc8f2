"""The survey: background work that watches one local queue, twice a second. It holds no claim and serves no caller."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from ..._runtime.interface import Mailbox
from ...errors import HoldfastError
from ...model import NEVER_S
from ..claim_rules import QUEUED, QUEUED_UNSURE
from ..session import Session
from .local_queue import LocalQueue

SURVEYED_FROM = 8
"""With this many callers, a client finds out how long the engine's queue is."""

SURVEY_EVERY_S = 0.5

SURVEY_SHARE = 1 / 20
"""Looks at a long queue are costly, so they are made rarely enough to take at most this share of the time."""

_QUEUED = (QUEUED, QUEUED_UNSURE)


def start(session: Session, local_queue: LocalQueue, now: float) -> bool:
    """Start a survey in place of any earlier one. Return False if no thread can be started."""
    mailbox = local_queue.survey = session.runtime.mailbox()
    local_queue.surveyed_until = now + 2 * SURVEY_EVERY_S
    survey = _survey(session, local_queue, mailbox)
    try:
        session.runtime.spawn(survey, "holdfast-survey")
    except RuntimeError:
        survey.close()
        local_queue.surveyed_until = -NEVER_S
        return False
    return True


def forget_if_empty(session: Session, local_queue: LocalQueue) -> None:
    address = local_queue.turnstile.address
    if not local_queue.callers and session.local_queues.get(address) is local_queue:
        session.local_queues.pop(address, None)


def check_taken(session: Session, local_queue: LocalQueue, since: float) -> None:
    """Have the renewer find out whether the lock is taken, unless an answer from ``since`` then is here or coming."""
    answers = local_queue.answers
    checked = answers.checked
    answers.read_renewal(checked)
    is_silent = answers.silent_since < NEVER_S
    is_coming = is_silent and checked is not None and checked.phase in _QUEUED and answers.checked_at >= since
    # If a caller has left in the middle of its request, only a check can show that the engine still answers.
    is_abandoned = is_silent and not local_queue.asking
    if is_coming or (answers.taken_at >= since and not is_abandoned):
        return
    for caller in reversed([*local_queue.turns]):  # the newest claim is the most likely to be still waiting
        if (claim_state := caller.claim_state) is not None and claim_state.phase in _QUEUED:
            now = answers.checked_at = session.runtime.now()
            answers.checked = claim_state
            answers.note_request(now)
            session.renewer.carry_out(claim_state, claim_state.check(now))
            return


async def _survey(session: Session, local_queue: LocalQueue, mailbox: Mailbox) -> None:
    now = session.runtime.now
    overload = local_queue.overload
    ticked_at = now()
    try:
        while local_queue.survey is mailbox and _is_needed(local_queue, now()) and not session.renewer.closing:
            local_queue.surveyed_until = now() + session.patience_s + 4 * SURVEY_EVERY_S  # a look may take that long
            calm_at = overload.until if now() < overload.until else NEVER_S
            await session.runtime.wait_signal(mailbox, min(ticked_at + SURVEY_EVERY_S, calm_at))
            has_news = local_queue.answers.taken_at > ticked_at
            ticked_at = now()
            local_queue.sweep(ticked_at)
            if len(local_queue.callers) > len(local_queue.turns) and not has_news:
                check_taken(session, local_queue, local_queue.last_arrival_at)  # or newcomers would see no outage
            if _needs_look(session, local_queue, ticked_at):
                await _look(session, local_queue)
    except GeneratorExit:  # a coroutine that is being closed cannot await
        raise
    except BaseException:
        # An event loop that ends cancels the renewer too, which would have sent these leaves.
        for claim_state in session.renewer.withdrawn(local_queue.turnstile.address):
            await session.undo(claim_state, 0.0)
        raise
    finally:
        if local_queue.survey is mailbox:
            local_queue.surveyed_until = -NEVER_S
            forget_if_empty(session, local_queue)


def _is_needed(local_queue: LocalQueue, now: float) -> bool:
    has_newcomers = now < local_queue.last_arrival_at + 2 * SURVEY_EVERY_S
    may_grow_long = has_newcomers and len(local_queue.callers) >= SURVEYED_FROM
    return len(local_queue.callers) > len(local_queue.turns) or now < local_queue.overload.until or may_grow_long


def _needs_look(session: Session, local_queue: LocalQueue, now: float) -> bool:
    overload = local_queue.overload
    if local_queue.last_arrival_at < overload.looked_at or session.renewer.closing:
        return False  # a queue that stands still costs no request
    if now >= local_queue.answers.silent_since + SURVEY_EVERY_S:
        return True  # neither renewals nor enters with short timeouts count as an outage for ``fail_fast_s``
    depends_on_others = SURVEYED_FROM <= len(local_queue.callers) <= overload.most_waiters
    is_due = now < overload.until or now >= overload.looked_at + overload.look_s / SURVEY_SHARE
    return depends_on_others and is_due and not session.renewer.enters.is_full


async def _look(session: Session, local_queue: LocalQueue) -> None:
    overload = local_queue.overload
    overload.looked_at = session.runtime.now()
    request = session.engine.look(local_queue.turnstile)
    with suppress(HoldfastError):  # the callers learn of an outage by the silence
        attempt = partial(session.runtime.call, request)
        queue = await session.retry(request.op, attempt, address=local_queue.turnstile.address)
        now = session.runtime.now()
        overload.note_look(now - overload.looked_at)
        own_client = session.runtime.inbox + session.renewer.continuity.id_mark
        overload.note_queue(now, queue.waiting, own_client, len(local_queue.callers))
