"""Rate limits that are shared by many machines, such as at most 100 calls in any 60 seconds.

A rate limit is a semaphore with one permit for each allowed call. Each call takes a permit and never releases it. The
permit expires one period later, even if the caller has crashed. No machine has to compare its clock with another's.
"""

from __future__ import annotations

from dataclasses import dataclass

from ..contract import Capabilities
from ..errors import HoldfastError, LeaseLost, Misuse, Unsupported, shown
from ..model import UNBOUNDED, Turnstile, check_name
from .claim_state import ClaimState
from .locks import detaching
from .locks import lease as leases
from .locks.options import QUEUE, check_ttl, deadline, timeout_until
from .session import Session


@dataclass(frozen=True, slots=True)
class RateLimitRules:
    """The settings of a rate limit: how many calls are allowed in how many seconds."""

    turnstile: Turnstile
    per_s: float


def rules(engine: Capabilities, name: str, calls: int, per_s: float) -> RateLimitRules:
    """Validate the settings of a rate limit, and return them."""
    # A permit must stay taken for a whole period, even if its client disconnects.
    if not engine.weighted or engine.ttl_s is not None or engine.tied:
        raise Unsupported(
            f"the {engine.engine} engine does not support rate limits, because it would stop counting a "
            "client's calls when that client disconnects; use another engine"
        )
    if not isinstance(calls, int) or not 1 <= calls < UNBOUNDED:  # pyright: ignore[reportUnnecessaryIsInstance]
        raise Misuse(
            f"calls must be a whole number from 1 to {UNBOUNDED - 1} (the number of calls that the rate limit "
            f"allows per period), not {shown(calls)}"
        )
    check_ttl(engine, per_s, "per_s")
    return RateLimitRules(Turnstile("semaphore", check_name(f"rate:{check_name(name)}"), calls), per_s)


def _new_permit(session: Session, rules: RateLimitRules) -> ClaimState:
    return session.new_claim_state(rules.turnstile, 1, rules.per_s, renews=False)


async def wait(session: Session, rules: RateLimitRules, timeout_s: float | None) -> None:
    """Wait until the limit allows one more call. Raises `AcquireTimeout` after ``timeout_s``."""
    give_up_at = deadline(session.runtime, timeout_s)
    while True:
        permit = _new_permit(session, rules)
        await leases.acquire(session, permit, QUEUE, timeout_until(session.runtime, give_up_at))
        if await _keep(session, permit):
            return


async def take(session: Session, rules: RateLimitRules) -> bool:
    """Try to take one permit of a rate limit without waiting. Return False if the limit has been reached."""
    while await leases.try_acquire(session, permit := _new_permit(session, rules)):
        if await _keep(session, permit):
            return True
    return False


async def _keep(session: Session, permit: ClaimState) -> bool:
    """Leave ``permit`` to expire, so that its call counts against the limit. Return False if it was already lost."""
    try:
        await detaching.let_go(session, permit)
    except LeaseLost:
        return False
    except HoldfastError:
        # The caller will not make its call, so others can have the permit.
        await session.undo(permit, 0.0)
        raise
    except BaseException:
        await session.undo(permit)
        raise
    return True
