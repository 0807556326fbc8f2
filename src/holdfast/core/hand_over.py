"""Graceful change of leader: any process can ask the leader of an election to resign.

The process stores its request in a separate turnstile, which the leader watches. The request names the current leader,
so later leaders ignore it. The leader stops its work and resigns before the next candidate is elected. So there are
never two leaders at once, as there can be when a leader is removed by force.

A request may also name a successor. Each candidate ahead of the successor then moves to the back of the election's
queue when its turn comes. The requesting process must not remove those candidates itself, because one of them may have
become the leader in the meantime.
"""

import contextlib
import math
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from .._util.contexts import in_context
from .._util.messages import get_logger
from ..errors import AcquireTimeout, Misuse, shown
from ..model import NEVER_S, Signal, Turnstile
from . import election
from .claim_state import ClaimState
from .election import ElectionRules, Leader
from .groups import group
from .groups.watch import Watch
from .hand_over_requests import StoredRequest, is_named, read_requests, requests_turnstile
from .locks.options import deadline
from .session import Session

log = get_logger("holdfast.election")

NEW_LEADER_POLL_S = 0.01
"""The pause between looks while a new leader has not yet stored its record."""


class HandOverRequest(NamedTuple):
    """A request that asks the leader of an election to resign, so that another process can lead.

    ``owner`` is the name of the process that sent the request. After resigning, the leader should wait ``stay_out_s``
    seconds before it campaigns again.
    """

    owner: str
    stay_out_s: float


def call_on_request(session: Session, claim_state: ClaimState, callback: Callable[[HandOverRequest], Any]) -> None:
    """Listen in the background, and call ``callback`` when the leader with this lease is asked to resign."""
    turnstile = requests_turnstile(session.engine.capabilities, claim_state.turnstile)
    if not claim_state.ended:
        session.runtime.spawn(_wait_for_request(session, turnstile, claim_state, callback), "holdfast-hand-over")


class _WatchEnder:
    """A listener that ends ``watch`` when a lease ends."""

    def __init__(self, watch: Watch[Any], claim_state: ClaimState) -> None:
        self._watch = watch
        self._claim_state = claim_state

    def post(self, signal: Signal) -> None:
        if self._claim_state.ended:
            self._watch.end()


async def _wait_for_request(
    session: Session, turnstile: Turnstile, claim_state: ClaimState, callback: Callable[[HandOverRequest], Any]
) -> None:
    async def read() -> tuple[HandOverRequest | None, float]:
        for request in await read_requests(session, claim_state.turnstile):
            if request.leader == claim_state.claim.id:
                return HandOverRequest(request.owner, request.stay_out_s), NEVER_S
        return None, NEVER_S

    warning = "this process leads %s, but cannot check whether another process has asked it to resign: %s"
    warn = partial(in_context, claim_state.context, log.warning, warning, claim_state.turnstile.address)
    watch = Watch(session, turnstile, read)
    ender = _WatchEnder(watch, claim_state)
    claim_state.watchers.append(ender)
    try:
        while not (claim_state.ended or watch.has_ended or session.lifecycle.closing):
            (request,) = await watch.next_or_rest(warn) or (None,)
            if request is not None and not claim_state.ended:
                in_context(claim_state.context, session.runtime.notify, callback, request)
                return
    finally:
        with contextlib.suppress(ValueError):
            claim_state.watchers.remove(ender)
        await watch.stop()


async def hand_over(
    session: Session,
    rules: ElectionRules,
    to: str | None,
    stay_out_s: float,
    timeout_s: float | None,
    *,
    leader_id: str | None = None,
) -> Leader:
    """Ask the leader to resign, and return the next leader once it has taken over.

    ``to`` may name the next leader. Other candidates then let it go first, and are asked to resign if they win anyway.
    The old leader should wait ``stay_out_s`` before it campaigns again. After ``timeout_s``, the request is withdrawn,
    and `AcquireTimeout` is raised. With ``leader_id``, `Misuse` is raised unless that is the present leader's id.
    """
    if to is not None and not to:
        raise Misuse(
            "hand_over(to=...) must name a candidate to be the next leader: give its host, or host:pid as "
            "Election.candidates() shows it"
        )
    if not 0 <= stay_out_s < math.inf:
        raise Misuse(f"stay_out_s must be 0 seconds or more and finite, not {shown(stay_out_s)}")
    give_up_at = deadline(session.runtime, timeout_s)
    asking = _Asking(session, rules, to, stay_out_s)
    try:
        return await asking.wait(give_up_at, leader_id)
    finally:
        await asking.withdraw()


def check_leader(address: str, leader: Leader | None, leader_id: str) -> Leader:
    """Return ``leader`` if it has the id of the one that is to hand over, or else raise `Misuse`."""
    if leader is None or leader.id != leader_id:
        who = "nobody" if leader is None else leader.owner
        raise Misuse(f"nothing was handed over: {who} leads {address} now, and the term that you saw has ended")
    return leader


class _QueueState(NamedTuple):
    leader: Leader | None
    # Whether the leader has stored its record.
    began: bool
    # The owner of each waiting candidate, by its id, in queue order.
    waiting: dict[str, str]
    # The id of the leader that a standing request names, or "".
    asked: str


class _Asking:
    """An attempt to make the leader of an election resign in favour of another candidate."""

    def __init__(self, session: Session, rules: ElectionRules, to: str | None, stay_out_s: float) -> None:
        self._session = session
        self._rules = rules
        self._requests = requests_turnstile(session.engine.capabilities, rules.turnstile)
        self._to = to
        self._stay_out_s = stay_out_s
        self._former: Leader | None = None  # the leader that is to be replaced
        # The candidates that waited while it led. Some may run in its process, so only their ids tell them from it.
        self._rivals: set[str] = set()
        self._asked = ""  # the id of the leader that was last asked
        self._request: ClaimState | None = None

    async def wait(self, until: float, leader_id: str | None) -> Leader:
        """Ask the leader to resign once a successor waits, and return that. Raises `AcquireTimeout` at ``until``."""
        watch = Watch(self._session, self._rules.turnstile, self._look)
        seen: _QueueState | None = None
        try:
            while changed := await watch.next_change(until):
                is_first_look = seen is None
                (seen,) = changed
                if is_first_look:
                    self._former = seen.leader
                    if leader_id is not None:
                        check_leader(self._rules.turnstile.address, seen.leader, leader_id)
                if successor := await self._advance(seen):
                    return successor
        finally:
            await watch.stop()
        assert seen is not None, (
            "bug in holdfast: the wait for a new leader ended before the election was read even once"
        )
        raise AcquireTimeout(self._why_not(seen))

    async def _advance(self, seen: _QueueState) -> Leader | None:
        """Return the leader if it is the wanted one. Otherwise ask it to resign, as soon as a successor waits."""
        leader = seen.leader
        if leader is None:
            return None
        if self._former is not None and leader.id == self._former.id:
            self._rivals |= seen.waiting.keys()
        if not seen.began:
            return None  # it may yet step aside for the named successor
        if self._is_wanted(leader):
            return leader
        if seen.asked != leader.id and self._can_follow(seen):
            await self._ask(leader)
        return None

    async def withdraw(self) -> None:
        if self._request is not None:
            request = self._request
            self._request = None
            await self._session.release_quietly(request)

    def _is_wanted(self, leader: Leader) -> bool:
        """Return whether ``leader`` is the named successor or, if none is named, anyone but the former leader."""
        return not self._is_former(leader) if self._to is None else is_named(self._to, leader.owner)

    def _is_former(self, leader: Leader) -> bool:
        """Return whether ``leader`` is the one to be replaced, even if it was elected again under a new id."""
        return self._former is not None and leader.owner == self._former.owner and leader.id not in self._rivals

    def _can_follow(self, seen: _QueueState) -> bool:
        """Return whether an acceptable successor is waiting."""
        return any(self._to is None or is_named(self._to, owner) for owner in seen.waiting.values())

    async def _look(self) -> tuple[_QueueState, float]:
        leader, waiting, end_s, began = await election.read_state(self._session, self._rules.turnstile)
        if leader is not None and not began:
            # No signal comes when the leader stores its record.
            end_s = min(end_s, NEW_LEADER_POLL_S)
        # The request can expire, as during an outage, and then has to be made again.
        asked = "" if self._request is None or self._request.ended else self._asked
        return _QueueState(leader, began, {claim.id: claim.owner for claim in waiting}, asked), end_s

    async def _ask(self, leader: Leader) -> None:
        await self.withdraw()
        session = self._session
        # A wrong winner is asked to resign too, but only the first leader has to stay out.
        stay_out_s = self._stay_out_s if self._is_former(leader) else 0.0
        payload = StoredRequest(session.owner, leader.id, self._to, stay_out_s).dump()
        self._request = group.new_member(session, self._requests, payload, ttl_s=None)
        await group.join(session, self._request)
        self._asked = leader.id

    def _why_not(self, seen: _QueueState) -> str:
        address = self._rules.turnstile.address
        if seen.leader is None:
            return f"nobody leads {address}"
        if not seen.began:
            return (
                f"{seen.leader.owner} has won the election {address}, but has not begun to lead; it may be paused "
                "or dead"
            )
        if self._asked == seen.leader.id:
            return (
                f"{seen.leader.owner} still leads {address}, although it was asked to resign. If it is still "
                "stopping its work, wait: the candidate that has waited longest will take over. If it hangs "
                "or ignores requests to resign, stop that process or evict it. After an eviction, there may "
                "be two leaders for a moment"
            )
        who = "no other candidate" if self._to is None else f"no candidate {shown(self._to)}"
        why = f"{who} stands by for {address}"
        if others := ", ".join(list(seen.waiting.values())[:5]):
            why += f"; these do: {others}"
        if not self._is_former(seen.leader):
            why += f"; {seen.leader.owner} leads now"
        return why
