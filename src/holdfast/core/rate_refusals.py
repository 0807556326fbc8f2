"""What a rate limit tells a refused caller: when to try again. The refusals of one client share their requests."""

import contextlib
from collections.abc import Callable
from dataclasses import dataclass
from functools import lru_cache, partial
from typing import Protocol

from .._util.messages import get_logger
from ..contract import Engine, as_finding_vacancies
from ..errors import HoldfastError, RateLimited
from ..model import NEVER_S, Turnstile
from .contention.local_queue import LEAST_AT_ONCE
from .contention.shared_answers import SharedAnswers
from .patience import FirmDeadline, sooner
from .session import Session
from .turnstile import permit_end

log = get_logger("holdfast.lock")

MOST_READ = 200
"""The most calls that a refusal reads. A flood of refusals must not overload the engine."""

ESTIMATE_LASTS_S = 0.5
"""Under overload and beyond ``max_waiters``, refusals share one estimate of the time to retry for this long."""

ESTIMATE_TIMEOUT_S = 1.0
"""How long a refused caller waits for the estimate. Without one, it is told to wait for a whole period."""

QUICK_ESTIMATE_TIMEOUT_S = 0.25
"""The same for a caller beyond ``max_waiters``, which expects its refusal at once."""

MOST_ESTIMATES = 512
"""How many estimates a client remembers. There may be a rate limit for each user."""

PERIOD_CHECK_S = 60.0
"""How often a client whose `take` is refused looks for calls of a longer period."""

ROUNDING_S = 1.0
"""By how much an engine may round a period up."""

_warned_of_periods: set[str] = set()
"""The identities of the engines on which a name was found to have two periods."""


class Limit(Protocol):
    """The settings of a rate limit. Its text names the limit in a message."""

    @property
    def turnstile(self) -> Turnstile: ...
    @property
    def per_s(self) -> float: ...
    @property
    def max_waiters(self) -> int | None: ...


@dataclass(slots=True)
class _Estimate:
    """What a rate limit has last told a caller that it refused."""

    made_at: float = -NEVER_S
    wait_s: float = 0.0


class _Refusals:
    """What one client's refused calls share, so that they cost few requests."""

    def __init__(self, session: Session) -> None:
        self.vacancies = SharedAnswers[tuple[int, float]](session)
        self.estimate_of: Callable[[Turnstile, int], _Estimate] = lru_cache(MOST_ESTIMATES)(lambda *_: _Estimate())
        """Returns the estimate that the calls for one limit share, if they have the same weight."""
        self.period_checked_at = -NEVER_S
        """When a refused call last looked for calls of another period."""


async def refusal(
    session: Session, rules: Limit, weight: int = 1, *, is_beyond_bound: bool = False, give_up_at: float = NEVER_S
) -> RateLimited:
    """Return the error for a refused call, with an estimate of the time to retry."""
    after_s = await _estimate_s(session, rules, weight, give_up_at, is_beyond_bound=is_beyond_bound)
    # The estimate counts all waiters, but those that would fill later periods may be about to give up, as this one has.
    after_s = min(after_s, _period_s(session, rules))
    of_weight = f" that weigh {weight}" if weight > 1 else ""
    why = f", and max_waiters ({rules.max_waiters}) callers of this client already wait" if is_beyond_bound else ""
    error = RateLimited(f"the {rules} allows no more calls now{of_weight}{why}: try again in {after_s:.1f} s")
    error.retry_after_s = after_s
    return error


def _period_s(session: Session, rules: Limit) -> float:
    """Return the longest time for which the engine keeps a permit."""
    return rules.per_s + session.engine.capabilities.expiry_lag_s


async def _estimate_s(
    session: Session, rules: Limit, weight: int, give_up_at: float, *, is_beyond_bound: bool
) -> float:
    """Return the time to retry: a recent estimate under overload, or else a new one, or else a whole period."""
    period_s = _period_s(session, rules)
    now = session.runtime.now()
    local_queue = session.local_queues.get(rules.turnstile.address)
    is_shared = is_beyond_bound or local_queue is not None
    estimate = session.parts[_Refusals].estimate_of(rules.turnstile, weight) if is_shared else _Estimate()
    is_overloaded = is_beyond_bound or (local_queue is not None and now < local_queue.overload.until)
    if is_overloaded and now < estimate.made_at + ESTIMATE_LASTS_S:
        return estimate.wait_s or period_s

    is_large = rules.turnstile.capacity > MOST_READ
    if is_large and as_finding_vacancies(session.engine) is None:
        return period_s

    # Until the answer comes, the others get what is left of the last estimate.
    estimate.wait_s = max(0.0, estimate.made_at + estimate.wait_s - now)
    estimate.made_at = now
    until = sooner(give_up_at, now + ESTIMATE_TIMEOUT_S)
    if is_beyond_bound:
        until = FirmDeadline(now + QUICK_ESTIMATE_TIMEOUT_S)
    after_s = period_s
    with contextlib.suppress(HoldfastError):
        after_s = await time_until_free(session, rules, weight, give_up_at=until, is_rough=is_large)
    if is_beyond_bound and not after_s:  # the calls that are under way are about to take the free permits
        after_s = period_s
    estimate.wait_s = after_s
    return after_s


async def time_until_free(
    session: Session, rules: Limit, weight: int = 1, *, give_up_at: float = NEVER_S, is_rough: bool = False
) -> float:
    """Return when ``weight`` permits are free for a new caller, if the waiters take theirs as soon as they can."""
    question = rules.turnstile, weight, is_rough
    find = partial(_find_vacancy, session, *question)
    ahead, free_in_s = await session.parts[_Refusals].vacancies.ask(question, LEAST_AT_ONCE, find, give_up_at)
    period_s = _period_s(session, rules)
    if free_in_s > period_s + ROUNDING_S:
        warn_of_two_periods(session.engine, rules)
    # The waiters use up all permits for so many whole periods, and then the first ones that become free.
    periods = ahead // rules.turnstile.capacity
    return periods * period_s + max(0.0, free_in_s)


async def _find_vacancy(
    session: Session, turnstile: Turnstile, weight: int, is_rough: bool, give_up_at: float
) -> tuple[int, float]:
    """Return `FindsVacancies.vacancy` for the last of ``weight`` permits. On an engine that lacks it, read them all."""
    unqueued = weight - 1
    if local_queue := session.local_queues.get(turnstile.address):
        unqueued += sum(caller.weight for caller in local_queue.callers_inside())
    if (engine := as_finding_vacancies(session.engine)) is not None:
        return await session.call(engine.vacancy(turnstile, unqueued, is_rough), give_up_at)
    queue = await session.call(session.engine.look(turnstile), give_up_at)
    ahead = sum(claim.weight for claim in queue.waiting) + unqueued
    lag_s = session.engine.capabilities.expiry_lag_s
    holders = sorted((claim.remaining_s + lag_s, claim.weight) for claim in queue.admitted)
    rank = sum(claim.weight for claim in queue.admitted) - turnstile.capacity + ahead % turnstile.capacity
    return ahead, permit_end(holders, rank)


async def check_period(session: Session, rules: Limit, weight: int, give_up_at: float) -> None:
    """Estimate the time to retry now and then, since that warns of a longer period under the same name."""
    now = session.runtime.now()
    refusals = session.parts[_Refusals]
    if now >= refusals.period_checked_at + PERIOD_CHECK_S:
        refusals.period_checked_at = now
        await refusal(session, rules, weight, give_up_at=give_up_at)


def warn_of_two_periods(engine: Engine, rules: Limit) -> None:
    # This is no error, since a deployment may change the period.
    if engine.identity not in _warned_of_periods:
        _warned_of_periods.add(engine.identity)
        log.warning(
            "the %s shares its name with a limit of another period, so each counts the calls of both: give each "
            "limit its own name; if you have only changed per_s, earlier calls count until their own period ends",
            str(rules),
        )
