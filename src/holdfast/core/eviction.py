"""Eviction: removing another client's claim, by force or by a hand-over request to a supervised holder.

A supervised client is one of `run`, `lead` or `each`. Its claims are known by the high numbers in their ids.

That such a claim is gone does not show that its commands have stopped: the lease of a paused holder expires too. So a
holder that was asked to leave does so with a tombstone, which records that its own leave has removed the claim. The
engine repeats that answer to the evicting client.
"""

import contextlib
import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from .._util import forks
from .._util.messages import get_logger
from ..errors import HoldfastError, Misuse, shown
from ..model import NEVER_S, RATE, RESIZABLE, ClaimView, Turnstile, check_name
from .claim_state import ClaimState
from .hand_over_requests import StoredRequest, read_requests, requests_turnstile
from .locks.claimants import Claimant, claimant_of
from .locks.options import check_timeout
from .session import Session

log = get_logger("holdfast.evict")

SUPERVISED_FROM = 0x100_0000_0000
"""Where a supervised client begins to count its claims. An id ends with that count, in hexadecimal."""

EVICTIONS = Turnstile("election", "holdfast evict", 1)
"""All evictions use this election's queue of requests, so that a holder has only one to read."""

POLL_S = 0.1

TIMEOUT_S = 20.0
"""How long a supervised holder gets to notice an eviction and stop its commands."""


class FoundClaim(NamedTuple):
    """A claim to evict, and its turnstile."""

    turnstile: Turnstile
    claim: ClaimView


async def evict(
    session: Session, name: str, *, kind: str, token: int | None, waiting: bool, timeout_s: float | None
) -> list[Claimant]:
    """Evict the claims that `choose` finds, and return them in the order of their eviction."""
    check_name(name)
    check_name(kind, "kind")
    check_timeout(timeout_s)
    if token is not None and type(token) is not int:
        raise Misuse(f"token must be a whole number, or None for every holder, not {shown(token)}")
    chosen = await choose(session, kind, name, token=token, waiting=waiting)
    steps = Eviction(session, chosen, NEVER_S if timeout_s is None else timeout_s)
    for found in steps.order:
        await steps.remove(found)
    return [claimant_of(found.claim) for found in steps.order]


async def choose(session: Session, kind: str, name: str, *, token: int | None, waiting: bool) -> list[FoundClaim]:
    """Return the claims that somebody means who evicts from ``name``."""
    chosen = await find_claims(session, kind, name, token=token, waiting=waiting)
    if kind != "lock" or not session.engine.capabilities.weighted or (token and chosen):
        return chosen
    # `holdfast run --shared` and `holdfast run -n` hold a second lock, shared:NAME. If that lock has holders, evict
    # them instead: the holder of lock:NAME is only waiting for them to finish. With `waiting`, evict from both locks.
    sharing = await find_claims(session, "shared", name, token=token, waiting=waiting)
    return sharing + chosen if waiting else sharing or chosen


async def find_claims(session: Session, kind: str, name: str, *, token: int | None, waiting: bool) -> list[FoundClaim]:
    """Return the admitted claims of a turnstile, with ``waiting`` all, and with ``token`` only that one.

    An empty ``name`` gives an empty list. Raises `Misuse` if it is too long.
    """
    if kind == RATE:
        kind = RESIZABLE
        name = f"{RATE}:{name}"
    if name:
        check_name(name)
    (snapshot,) = await session.call_many([session.engine.look(Turnstile(kind, name, 1))])
    return [
        FoundClaim(Turnstile(kind, name, snapshot.capacity), claim)
        for claim in (snapshot.claims if waiting or token else snapshot.admitted)
        if token in (None, claim.token)
    ]


class Eviction:
    """The eviction of some claims. The caller passes each claim of ``order`` to `remove`.

    The last of a queue goes first, or a waiter could be admitted meanwhile. Supervised holders go last, and get
    ``timeout_s`` together to stop their commands.
    """

    def __init__(self, session: Session, chosen: Sequence[FoundClaim], timeout_s: float) -> None:
        self._session = session
        self._timeout_s = timeout_s
        self._supervised = {
            claim.id: turnstile for turnstile, claim in chosen if claim.admitted and is_supervised(claim.id)
        }
        self._stayed: set[str] | None = None  # None until the supervised holders have been asked
        self._unconfirmed: set[str] = set()
        last_first = reversed(chosen)
        self.order = sorted(last_first, key=lambda found: found.claim.id in self._supervised)

    async def remove(self, found: FoundClaim) -> None:
        claim = found.claim
        if self._stayed is None and claim.id in self._supervised:
            self._stayed = await ask_to_leave(self._session, self._supervised, self._timeout_s)
        was_there = await remove_claim(self._session, found.turnstile, claim.id)
        has_left_by_itself = was_there and claim.id not in (self._stayed or ())
        if claim.id in self._supervised and not has_left_by_itself:
            self._unconfirmed.add(claim.id)
            log.warning("the command of the holder with token %s may still run until its next renewal", claim.token)

    def may_still_run(self, claim: ClaimView) -> bool:
        """Return whether a removed claim is that of a supervised holder that has not confirmed its commands' end."""
        return claim.id in self._unconfirmed


def is_supervised(claim_id: str) -> bool:
    """Return whether a claim's count is from `SUPERVISED_FROM` on: a 1 and ten more digits."""
    return re.fullmatch(r".+\.1[0-9a-f]{10}", claim_id) is not None


async def asked_to_leave(session: Session) -> list[ClaimState]:
    """Return this client's leases that an eviction waits for. Their release will confirm that they have left."""
    held = {id: claim_state for id, claim_state in session.claim_states.copy().items() if claim_state.admitted}
    requests = await read_requests(session, EVICTIONS) if held else []
    asked = [held[request.leader] for request in requests if request.leader in held]
    for claim_state in asked:
        claim_state.unanswered()  # which makes its leave write a tombstone
    return asked


async def ask_to_leave(session: Session, claims: Mapping[str, Turnstile], timeout_s: float) -> set[str]:
    """Ask the supervised holders of these claims to leave. Return the ids that are still there after ``timeout_s``."""
    with forks.importing():
        from .groups import group  # Holders, who only read requests, need no groups.

    queue = requests_turnstile(session.engine.capabilities, EVICTIONS)
    requests: list[ClaimState] = []
    try:
        with contextlib.suppress(HoldfastError):  # An engine that is full takes no request, but still removes claims.
            for claim_id in claims if timeout_s else ():
                payload = StoredRequest(session.owner, claim_id, to=None, stay_out_s=0).dump()
                request = group.new_member(session, queue, payload, ttl_s=None)
                await group.join(session, request)
                requests.append(request)
        return await _wait_until_gone(session, claims, timeout_s)
    finally:
        for request in requests:
            await session.release_quietly(request)


async def _wait_until_gone(session: Session, claims: Mapping[str, Turnstile], timeout_s: float) -> set[str]:
    """Wait for the claims to leave their turnstiles. Return the ids that are still there after ``timeout_s``."""
    runtime = session.runtime
    staying = set(claims)
    until = runtime.now() + timeout_s
    while staying and runtime.now() < until:
        await runtime.sleep(POLL_S)
        turnstiles = {claims[claim_id] for claim_id in staying}
        queues = [await session.call(session.engine.look(turnstile)) for turnstile in turnstiles]
        staying &= {claim.id for queue in queues for claim in queue.claims}
    return staying


async def remove_claim(session: Session, turnstile: Turnstile, claim_id: str) -> bool:
    """Remove a claim at once, and leave a tombstone. Raises `Unavailable` if the engine does not answer.

    Return whether the claim was there for this removal, or for an earlier leave that wrote a tombstone.
    """
    # Do not merge the two requests. The tombstone would then record a successful removal, and the engine would
    # repeat that answer to the evicted client, whose `release()` would not report the loss.
    was_there = await session.call(session.engine.leave(turnstile, claim_id, False))
    await session.call(session.engine.leave(turnstile, claim_id, True))
    return was_there
