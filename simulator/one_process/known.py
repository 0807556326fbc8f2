"""The faults that holdfast is known to have. Once one is mended, delete its function here, and nothing else.

Each function recognises its fault by the broken promise, and by what the program did to the very acquisitions that the
check is about. Any other failure of the same program thus still counts as new.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from .ledger import Call, Hold, Ledger
from .plan import Check, Outcome, Plan


@dataclass(frozen=True)
class Failure:
    broken: Check
    why: str
    plan: Plan
    ledger: Ledger

    def victims(self, check: Check) -> tuple[Hold, ...]:
        """Return the acquisitions that the failure is about, if it is one of ``check``."""
        return self.ledger.suspects if self.broken is check else ()

    def releases_beside(self, hold: Hold) -> list[tuple[Call, Hold]]:
        """Return the running releases of the same client's other acquisitions of the lock, each with what it means."""
        return [
            (call, call.hold)
            for call in self.ledger.calls
            if call.hold is not None and call.hold is not hold and not call.is_over
            if (call.use.name, call.hold.client) == (hold.use.name, hold.client)
        ]


FAULTS: dict[str, Callable[[Failure], bool]] = {}


def _fault(recognises: Callable[[Failure], bool]) -> Callable[[Failure], bool]:
    FAULTS[recognises.__name__] = recognises
    return recognises


def name_of(outcome: Outcome, plan: Plan, ledger: Ledger) -> str:
    """Return the name of the known fault that explains ``outcome``, or an empty string."""
    if outcome.broken is None:
        return ""
    failure = Failure(outcome.broken, outcome.why, plan, ledger)
    return next((name for name, recognises in FAULTS.items() if recognises(failure)), "")


def _exceptions(call: Call) -> int:
    return sum(kind in ("ctrl-c", "time-limit") for kind in call.came)


@_fault
def inner_release_frees_outer_hold(failure: Failure) -> bool:
    """The acquisitions of a reentrant lock share one lease, so its `release` ends them all."""
    return any(
        hold.use.has("reentrant")
        and meant.lease is not None
        and (meant.lease is hold.lease or (hold.lease is None and meant.who == hold.who))
        and (call.how == "lease.release" or meant.how == "with lease")
        for hold in failure.victims(Check.OWN_RELEASE)
        for call, meant in failure.releases_beside(hold)
    )


@_fault
def late_release_frees_next_holder(failure: Failure) -> bool:
    """A release through the lock or an `ExitStack` guesses its acquisition, if another thread or task made that."""
    return any(
        call.how in ("lock.release", "stack.close") and call.who != meant.who
        for hold in failure.victims(Check.OWN_RELEASE)
        for call, meant in failure.releases_beside(hold)
    )


@_fault
def handler_shares_sticky_lock(failure: Failure) -> bool:
    """A signal handler gets the kept lease that the interrupted code is just taking."""
    holds = failure.victims(Check.EXCLUSION)
    return (
        len({(hold.who, hold.client) for hold in holds}) == 1
        and all(hold.use.has("sticky") for hold in holds)
        and [hold.in_handler for hold in holds] == [False, True]
    )


@_fault
def interruption_releases_detached_lease(failure: Failure) -> bool:
    """An exception from outside at the end of a block releases the lease that the block has detached."""
    return any(
        call.how == "exit" and _exceptions(call)
        for hold in failure.victims(Check.DETACHED)
        for call in (hold.sent or hold).calls
    )


@_fault
def child_tasks_share_reentrant_lock(failure: Failure) -> bool:
    """The tasks that a holder starts all count as that holder, for a reentrant lock of the blocking client."""
    holds = failure.victims(Check.EXCLUSION)
    return (
        "blocking-in-tasks" in failure.plan.words
        and all(hold.use.has("reentrant") and hold.lease is holds[0].lease for hold in holds)
        and any("." in hold.who for hold in holds)
    )


@_fault
def cancelling_all_tasks_stops_renewals(failure: Failure) -> bool:
    """The renewer's task does not start again, so a lease that is acquired later expires."""
    return any(0 <= failure.ledger.cancelled_all_at < hold.asked_at for hold in failure.victims(Check.KEPT))


@_fault
def close_says_released(failure: Failure) -> bool:
    """A lease that `close` ends under running work is RELEASED, and its holder is not told."""
    return "is RELEASED instead of LOST" in failure.why and bool(failure.victims(Check.TOLD))


@_fault
def second_interruption_skips_release(failure: Failure) -> bool:
    """A second exception from outside ends the code that makes up for the interrupted end of a block."""
    return any(
        call.how == "exit" and call.use.name == failure.ledger.stuck and _exceptions(call) > 1
        for call in failure.ledger.calls
    )
