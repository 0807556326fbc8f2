"""The faults that holdfast is known to have. Once one is mended, delete its function here, and nothing else.

Each function recognises its fault by the broken promise, and by what the program did to the very acquisitions that the
check is about. Any other failure of the same program thus still counts as new.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass

from .ledger import Call, Hold, Ledger
from .plan import Check, Event, Outcome, Plan


@dataclass(frozen=True)
class Failure:
    broken: Check
    why: str
    events: tuple[Event, ...]
    plan: Plan
    ledger: Ledger

    def victims(self, check: Check) -> tuple[Hold, ...]:
        """Return the acquisitions that the failure is about, if it is one of ``check``."""
        return self.ledger.suspects if self.broken is check else ()

    def interrupted_at(self, place: str) -> set[str]:
        """Return the actors that got an exception from outside at a place that matches this regular expression."""
        return {one.who for one in self.events if re.fullmatch(f"gets a (CTRL-C|TIME-LIMIT) at {place}", one.what)}

    def wrong_releases(self) -> list[tuple[Hold, Call, Hold]]:
        """Return each freed acquisition, with a release of its client that may have freed it, and what that meant."""
        pairs = [
            (hold, call) for hold in self.victims(Check.OWN_RELEASE) for call in self.ledger.calls if not call.is_over
        ]
        # A decorated function has no lease to look at, so its loss shows only when the next holder enters.
        unseen = [hold for hold in self.victims(Check.EXCLUSION)[1:] if hold.lease is None]
        pairs += [(hold, call) for hold in unseen for call in self.ledger.calls if hold in call.beside]
        return [
            (hold, call, call.hold)
            for hold, call in pairs
            if call.hold is not None and call.hold is not hold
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
    failure = Failure(outcome.broken, outcome.why, outcome.events, plan, ledger)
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
        for hold, call, meant in failure.wrong_releases()
    )


@_fault
def late_release_frees_next_holder(failure: Failure) -> bool:
    """A release through the lock or an `ExitStack` guesses its acquisition, if another thread or task made that.

    It also guesses among the tasks of one thread that use the blocking client.
    """
    shares_thread = "blocking-in-tasks" in failure.plan.words
    return any(
        call.how in ("lock.release", "stack.close")
        and (call.who != meant.who or (shares_thread and hold.who != meant.who))
        for hold, call, meant in failure.wrong_releases()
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
    holds = [*failure.victims(Check.DETACHED), *failure.victims(Check.EXCLUSION)[1:]]
    for hold in holds:  # the list grows by the earlier holders of each lease
        holds += filter(None, [hold.sent])
    return any(call.how == "exit" and _exceptions(call) for hold in holds if hold.text for call in hold.calls)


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


@_fault
def exit_frees_newest_entry(failure: Failure) -> bool:
    """If a block and an `ExitStack`, or two stacks, have entered one object, the end of either frees the newer hold."""
    holds = failure.ledger.holds
    return any(
        call.how in ("exit", "stack.close")
        and "stack" in (hold.how, meant.how)
        and {hold.how, meant.how} <= {"stack", "with", "decorator"}
        and (hold.who, hold.use, True) == (meant.who, meant.use, hold.use.is_shared)
        and holds.index(hold) > holds.index(meant)
        for hold, call, meant in failure.wrong_releases()
    )


@_fault
def handler_reenters_ending_lease(failure: Failure) -> bool:
    """A signal handler gets the lease of a reentrant lock again, while the interrupted code is releasing it."""
    return any(
        hold.in_handler
        and hold.use.has("reentrant")
        and call.who == hold.who
        and "handler" in call.came
        and (meant.lease is hold.lease or meant.lease is None)
        for hold, call, meant in failure.wrong_releases()
    )


@_fault
def interruption_breaks_finalizer(failure: Failure) -> bool:
    """An exception from outside ends ``OwnerLifetime.__init__``, and ``__del__`` then misses an attribute."""
    return (
        failure.broken is Check.ERRORS
        and "OwnerLifetime' object has no attribute '_holder'" in failure.why
        and failure.why.endswith("in __del__")
        and bool(failure.interrupted_at(r"core/held_leases.py:\d+ in __init__"))
    )


@_fault
def interruption_hangs_in_pool(failure: Failure) -> bool:
    """A thread that is interrupted just after its turn for a connection has come waits for that turn again."""
    waiting = r"is at _util/thread_queue.py:\d+ in get, from _transport/connection_pool.py:\d+ in _wait"
    return failure.broken is Check.NO_HANG and any(
        re.search(rf"[ -]{re.escape(who)} {waiting}", failure.why)
        for who in failure.interrupted_at(r"_util/thread_queue.py:\d+ in get")
    )
