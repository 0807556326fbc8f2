"""Checkers that decide whether locks and cells behaved correctly during a fault-injection test.

Each checker is a pure function. It takes the events that the test recorded, and returns a `Verdict` that lists any
violations. simulator/README.md describes them.

In these cases a checker accepts what it would otherwise report. The reason is in brackets.

- all that count holders: a hold ends at its kill or deadline; a lease that was over before its ``own`` was never held
  (its holder could not act).
- all that count holders: an evicted holder is gone from the start of the eviction, if it notices within one TTL; a sure
  waiter gets no excuse (it learns at its next renewal).
- ``tokens``: holders whose order is unknown are not compared (holders may learn of their permits in any order).
- ``fairness``: waiters do not count that were not confirmed, give up, die, or return with another token (they had no
  place, or lost it).
- ``fairness``: not applied on a quorum (it promises no order).
- ``orphans``: each open ``ask`` explains one claim (its token may be unknown).
- ``progress``: only time without faults counts; killed callers are exempt; an error is an answer (faults may delay
  anything).
- ``writes``, ``linearizable``: an unknown outcome may take effect or not; a refused ``open`` may have been in effect
  for a while (no reply came, or none to the first attempt).
"""

import os
from collections.abc import Callable, Iterable, Sequence

from .. import history
from ..history import Event, History
from . import admission, agreement, fairness, linearizable, orphans, owners, progress, tokens, wellformed, writes
from .verdict import Verdict, Violation

__all__ = ["CHECKERS", "Checker", "Verdict", "Violation", "check", "check_file"]

Checker = Callable[[Sequence[Event]], Verdict]

CHECKERS: dict[str, Checker] = {
    "wellformed": wellformed.check,
    "admission": admission.check,
    "tokens": tokens.check,
    "fairness": fairness.check,
    "owners": owners.check,
    "orphans": orphans.check,
    "progress": progress.check,
    "agreement": agreement.check,
    "writes": writes.check,
    "linearizable": linearizable.check,
}
"""All checkers by name. Each ignores events that do not concern it, so all of them can read any history."""


def check(events: Iterable[Event], names: Iterable[str] = tuple(CHECKERS)) -> list[Verdict]:
    """Run the checkers called ``names`` on the events recorded during a lock test. Return each checker's verdict on
    whether a guarantee was violated.
    """
    sorted_ = history.by_time(events)
    return [CHECKERS[name](sorted_) for name in names]


def check_file(*paths: str | os.PathLike[str]) -> tuple[History, list[Verdict]]:
    """Check whether the locks kept their guarantees during a recorded fault-injection test.

    Pass one or more paths, each a file of recorded events or a folder of such files. Return the recorded history and
    the verdicts of the checks.

    The intended effects of a fault are not violations. For example, a holder may lose its lock if
    the test removed it by force.

    Raises `history.CorruptHistory` if a file's content is invalid, and `OSError` if a file cannot be read.
    """
    from ..storm.intended_effects import excused

    found = history.read(*paths)
    return found, check(excused(found.events))
