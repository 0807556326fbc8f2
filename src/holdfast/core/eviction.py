"""Eviction: removing another client's claim, by force or by a hand-over request to a supervised holder.

A supervised client is one of `run`, `lead` or `each`. Its claims are known by the high numbers in their ids.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Mapping

from .._util import forks
from ..errors import HoldfastError
from ..model import Turnstile
from .claim_state import ClaimState
from .hand_over_requests import StoredRequest, read_requests, requests_turnstile
from .session import Session

SUPERVISED_FROM = 0x100_0000_0000

EVICTIONS = Turnstile("election", "holdfast evict", 1)
"""All evictions use this election's queue of requests, so that a holder has only one to read."""

POLL_S = 0.1


def is_supervised(claim_id: str) -> bool:
    return re.fullmatch(r".+\.1[0-9a-f]{10}", claim_id) is not None


async def asked_to_leave(session: Session) -> list[ClaimState]:
    """Return this client's leases that an eviction waits for."""
    held = {id: one for id, one in session.claim_states.copy().items() if one.admitted}
    requests = await read_requests(session, EVICTIONS) if held else []
    return [held[request.leader] for request in requests if request.leader in held]


async def ask_to_leave(session: Session, claims: Mapping[str, Turnstile], timeout_s: float) -> set[str]:
    """Ask the supervised holders of these claims to leave. Return the ids that are still there after ``timeout_s``."""
    with forks.importing():
        from .groups import group  # Holders, who only read requests, need no groups.

    runtime, left = session.runtime, set(claims)
    queue = requests_turnstile(session.engine.capabilities, EVICTIONS)
    requests: list[ClaimState] = []
    try:
        with contextlib.suppress(HoldfastError):  # An engine that is full takes no request, but still removes claims.
            for id in claims if timeout_s else ():
                request = group.new_member(session, queue, StoredRequest(session.owner, id, None, 0).dump(), None)
                await group.join(session, request)
                requests.append(request)
        until = runtime.now() + timeout_s
        while left and runtime.now() < until:
            await runtime.sleep(POLL_S)
            queues = [await session.call(session.engine.look(one)) for one in {claims[id] for id in left}]
            left &= {claim.id for one in queues for claim in one.claims}
    finally:
        for request in requests:
            await session.release_quietly(request)
    return left


async def remove_claim(session: Session, turnstile: Turnstile, claim_id: str) -> None:
    """Remove a claim at once, and leave a tombstone. Raises `Unavailable` if the engine does not answer."""
    for tombstone in (False, True):
        # Do not merge the two requests. The tombstone would then record a successful removal, and the engine would
        # repeat that answer to the evicted client, whose `release()` would not report the loss.
        await session.call(session.engine.leave(turnstile, claim_id, tombstone))
