"""A caller's way through a lobby: it arrives, waits inside if it must, and leaves."""

from __future__ import annotations

import itertools
from enum import Enum, auto

from ..._runtime.interface import LEASE_LOST
from ...errors import HoldfastError, Unavailable
from ...model import NEVER_S
from .. import own_waits
from ..claim_rules import NEW
from ..claim_state import ClaimState
from ..session import Session
from . import usher
from .alarms import LATEST_S
from .lobby import Guest, Lobby, room_for, shape_of

OWN_CLAIMS = 2
"""Even under overload, so many callers queue by themselves if nobody waits inside. Places would save nothing."""

GRACE_S = 1.0
"""A guest waits up to this much longer than its timeout, if the engine has not yet said that the lock is taken.

An engine that has owed an answer for this long counts as unavailable.
"""

POLL_S = 0.02

QUICK_POLLS = 20
"""The first polls for leaves have no pause, so that a timeout is not late on an engine in memory."""


class WaitResult(Enum):
    """How a wait inside the process has ended."""

    ADMITTED = auto()
    SENT_ON = auto()  # the caller has to queue with its own claim
    TIMED_OUT = auto()


def lobby_of(session: Session, claim_state: ClaimState) -> Lobby | None:
    """Return the lobby of a claim's lock, or None if no place can stand in for this claim."""
    turnstile = claim_state.turnstile
    must_be_seen = turnstile.announces or turnstile.kind == "election"
    if must_be_seen or _may_be_queued(claim_state):
        return None
    return session.lobbies.get(turnstile.address) or session.lobbies.setdefault(
        turnstile.address, Lobby(turnstile, session.long_queue, session.runtime.mailbox())
    )


def _may_be_queued(claim_state: ClaimState) -> bool:
    footprint = claim_state.footprint
    return claim_state.phase is not NEW or footprint.first_sent is not None or footprint.outcome_unknown


def arrive(session: Session, lobby: Lobby, claim_state: ClaimState, deadline: float) -> bool:
    """Count a caller until it calls `leave`. Return whether it has to `wait_inside`."""
    now = lobby.last_arrival_at = session.runtime.now()
    lobby.callers.add(claim_state)
    lobby.overload.note_timeout(deadline - now, room_for(claim_state))
    if now < session.congestion.until:
        lobby.overload.until = max(lobby.overload.until, session.congestion.until)
        return True
    if lobby.inside:
        return True
    callers = len(lobby.callers)
    lobby.overload.note_length(now, callers)
    if (now < lobby.overload.until and callers > OWN_CLAIMS) or not lobby.may_ask(session.renewer.enters):
        return True
    lobby.answers.awaited[claim_state] = now
    if callers >= usher.SURVEYED_FROM:
        usher.call(session, lobby, now)
    return False


def leave(session: Session, lobby: Lobby, claim_state: ClaimState, *, gave_up: bool) -> None:
    """Undo `arrive`."""
    was_asking = lobby.answers.awaited.pop(claim_state, None) is not None
    lobby.inside.discard(claim_state)
    lobby.callers.discard(claim_state)
    if gave_up:
        now = session.runtime.now()
        lobby.overload.note_give_up(now)
        session.congestion.note_give_up(now, lobby.turnstile.address, has_failed=lobby.answers.failure is not None)
    if not lobby.has_usher:
        usher.forget_if_empty(session, lobby)
    elif was_asking or not lobby.callers:
        lobby.wake_usher()


async def wait_inside(session: Session, lobby: Lobby, claim_state: ClaimState, deadline: float) -> WaitResult:
    """Wait for the usher. Raises `Unavailable` if the engine is silent for as long as the caller would have tried."""
    runtime = session.runtime
    now = runtime.now()
    guest = Guest(claim_state, now, deadline)
    warn_at = now + own_waits.WARN_AFTER_S
    try:
        lobby.inside.add(claim_state)
        lobby.announce(guest)
        if now < lobby.overload.until:
            claim_state.report("waiting")
        wake_at: float | None = min(deadline, now + session.patience_s)
        while wake_at is not None:
            session.refuse_closed()
            if not usher.call(session, lobby, now):
                return WaitResult.SENT_ON
            guest.is_asleep = True
            await runtime.wait_signal(claim_state.mailbox, _set_alarm(lobby, guest, min(wake_at, warn_at)))
            guest.is_asleep = False
            if guest.offer is not None:
                # The place may have expired since the offer, as it does while the process is paused.
                return WaitResult.ADMITTED if _take_over(session, claim_state, guest.offer) else WaitResult.SENT_ON
            if guest.is_sent_on:
                return WaitResult.SENT_ON
            now = runtime.now()
            if now >= warn_at:
                warn_at = NEVER_S
                session.own_waits.warn(claim_state.turnstile, claim_state.claim.weight)
            wake_at = _next_wake(session, lobby, guest, now)
        claim_state.report("waiting")
    except BaseException as error:
        if not isinstance(error, HoldfastError):
            lobby.cancelled_after_s = runtime.now() - guest.arrived_at
        raise
    finally:
        guest.has_left = True
        guest.is_asleep = False
        lobby.inside.discard(claim_state)
        lobby.announce(guest)
    return WaitResult.TIMED_OUT


def _set_alarm(lobby: Lobby, guest: Guest, at: float) -> float:
    """Have a guest of a crowd woken at that time, and return when it has to wake by itself."""
    alarms = lobby.alarms
    if alarms is None or not alarms.is_running:
        return at
    alarms.set(at, guest)
    return at + LATEST_S


def _next_wake(session: Session, lobby: Lobby, guest: Guest, now: float) -> float | None:
    """Return until when a guest sleeps, or None if it has timed out. Raises `Unavailable` in an outage."""
    answers = lobby.answers
    silent_since = answers.silent_since
    # A caller that came before the silence would have had a claim, and nothing to ask for until that had expired.
    would_be_queued = guest.arrived_at < silent_since
    asks_since = silent_since + guest.claim_state.claim.ttl_s if would_be_queued else guest.arrived_at
    if now < guest.deadline:
        # On a slow backend, the caller's own enter would outlast the patience for as long as its steps are answered.
        # But a backend may answer reads and refuse all writes. So progress counts only until a request for this lock
        # has used up its patience.
        if not answers.has_lost_patience:
            asks_since = max(asks_since, session.patience.continuity.progress_at)
        patience_ends_at = session.patience.ends_at(asks_since, guest.deadline)
        if now < patience_ends_at:
            return min(patience_ends_at, now + session.patience_s)
        raise _outage(session, lobby, now - silent_since)

    # Progress may have let the guest sleep until its deadline, past the failure that ended its patience.
    if answers.has_lost_patience and session.patience.ends_at(asks_since, guest.deadline) < guest.deadline:
        raise _outage(session, lobby, now - silent_since)
    if _is_only_congested(session, now):
        return None
    if answers.is_taken and now < max(asks_since, silent_since + _silence_allowed_s(session, lobby, now)):
        return None
    return _next_wake_in_grace(session, lobby, guest, now)


def _next_wake_in_grace(session: Session, lobby: Lobby, guest: Guest, now: float) -> float | None:
    """Do as `_next_wake` does, for a guest whose time is up although the lock is not known to be taken.

    A timeout for a free lock would make the caller skip work that nobody does, so the guest waits a little longer.
    """
    answers = lobby.answers
    silent_since = answers.silent_since
    is_answering = answers.last_at > -NEVER_S and now < silent_since + GRACE_S
    if is_answering and now < lobby.overload.giving_up_until:
        return None
    # The grace counts from now: a crowd may have kept the process too busy to read any answer.
    guest.grace_until = min(guest.grace_until, now + GRACE_S)
    if now < guest.grace_until:
        return min(guest.grace_until, now + max(POLL_S, now - guest.deadline))
    if is_answering:
        return None
    raise _outage(session, lobby, now - min(silent_since, guest.arrived_at))


def _is_only_congested(session: Session, now: float) -> bool:
    """Return whether the engine answers, but has no time for all of this client's locks."""
    return now < session.congestion.until and now < session.patience.continuity.heard_at + session.patience_s


def refuse_to_skip(session: Session, claim_state: ClaimState) -> None:
    """Raise `Unavailable` for a job that has timed out in a crowd, unless its lock is known to be taken."""
    now = session.runtime.now()
    lobby = session.lobbies.get(claim_state.turnstile.address)
    is_crowded = now < session.congestion.until or (lobby is not None and lobby.has_usher)
    if claim_state.footprint.waited or not is_crowded:
        return
    if lobby is not None and now >= lobby.answers.silent_since + GRACE_S:
        raise _outage(session, lobby, now - lobby.answers.silent_since)
    if lobby is None or not lobby.answers.is_taken:
        raise Unavailable(f"this client has too many requests under way to ask for {claim_state.turnstile.address}")


def _silence_allowed_s(session: Session, lobby: Lobby, now: float) -> float:
    """Return for how long the answer that a lock is taken counts without another. A crowd makes all answers slow."""
    is_crowded = now < lobby.overload.until and len(lobby.callers) >= usher.ALARMS_FROM
    return session.patience_s if is_crowded else GRACE_S


def _outage(session: Session, lobby: Lobby, silent_s: float) -> Unavailable:
    failure = lobby.answers.failure
    if failure is None:
        engine = session.engine.capabilities.engine
        return Unavailable(f"{engine} has answered no request for {lobby.turnstile.address} in {silent_s:.1f} s")
    error = Unavailable(str(failure))
    error.__cause__ = failure.__cause__
    error.__context__ = failure.__context__
    return error


def _take_over(session: Session, claim_state: ClaimState, place: ClaimState) -> bool:
    was_unsure = place.unsure
    effects = claim_state.take_over(place)
    session.renewer.carry_out(claim_state, effects)
    if effects and was_unsure:
        session.renewer.handle_failure(claim_state, place.agenda.renewal_error, place.agenda.renew_at, sent=None)
    if effects and claim_state.footprint.wanted:
        session.renewer.carry_out(claim_state, claim_state.others_wait())
    return bool(effects)


def take_first_place(session: Session, claim_state: ClaimState) -> None:
    """Give a caller that has waited inside the first place that suits it, if there is one. That may not be admitted."""
    lobby = session.lobbies.get(claim_state.turnstile.address)
    if lobby is None or _may_be_queued(claim_state):
        return
    for place in lobby.places:
        if shape_of(place) == shape_of(claim_state) and _take_over(session, claim_state, place):
            return


async def is_only_crowded(session: Session, claim_state: ClaimState) -> bool:
    """Return whether a caller's own request has run out of time in a crowd, although the engine answers the others."""
    lobby = session.lobbies.get(claim_state.turnstile.address)
    now = session.runtime.now
    if _is_only_congested(session, now()):
        return True
    grace_until = now() + GRACE_S
    while lobby is not None and lobby.has_usher:
        if lobby.answers.is_taken and now() < lobby.answers.last_at + _silence_allowed_s(session, lobby, now()):
            return True
        if now() >= grace_until or not lobby.inside:  # only for guests does the usher ask again
            break
        await session.runtime.sleep(POLL_S)
    return False


async def withdraw(session: Session, claim_state: ClaimState, error: BaseException) -> None:
    """Withdraw the claim of a caller that has failed or given up. Under overload, a timeout does not wait for that."""
    if error.args == (LEASE_LOST,):  # an outer block has to stop now, and the engine may be out of reach
        session.renewer.drop(claim_state)
        return
    runtime = session.runtime
    lobby = session.lobbies.get(claim_state.turnstile.address)
    if lobby is None or (runtime.now() >= max(lobby.overload.until, session.congestion.until) and not lobby.places):
        await session.undo_after(claim_state, error)
        return
    if isinstance(error, HoldfastError):
        session.renewer.drop(claim_state)
    else:  # whatever has cancelled this caller may have cancelled the renewer too
        await session.undo_after(claim_state, error)
    if claim_state.owes_leave:
        lobby.leaving.add(claim_state)
    is_last = not lobby.callers and not session.congestion.turns.is_full
    if is_last and not isinstance(error, Unavailable | GeneratorExit):
        # The program may now stop its event loop, or expect a free lock.
        await runtime.shield(_outwait_leaves(session, lobby), GRACE_S)


async def _outwait_leaves(session: Session, lobby: Lobby) -> None:
    until = session.runtime.now() + GRACE_S
    pauses = itertools.chain([0.0] * QUICK_POLLS, itertools.repeat(POLL_S))
    while not lobby.callers and session.runtime.now() < until:
        if not lobby.places and not any(claim_state.owes_leave for claim_state in lobby.leaving.copy()):
            return
        await session.runtime.sleep(next(pauses))
