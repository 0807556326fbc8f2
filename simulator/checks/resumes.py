"""The check "work resumes": once the faults have ended, each piece of work advances again.

``progress`` only demands that calls are answered, and an error is an answer. So it accepts a holder that keeps its
lease while all its writes are refused. This check counts only work that succeeded, and no fault excuses it.
"""

from collections.abc import Iterable, Sequence

from holdfast.core.groups.watch import LOOK_S
from holdfast.lab.checkers import Verdict
from holdfast.lab.history import Event

from ..plan import Plan
from .agreement import settle_s

WATCHED_TTLS = 3
"""For how many TTLs the work is watched. Each piece has to advance once in that time."""


def watched_from(plan: Plan) -> float:
    """Return when work must have resumed.

    After the last fault, clients reconnect and dead claims expire. A recovery delay may then take another TTL, and
    members need a look to notice a change.
    """
    return plan.calm_at + settle_s(plan) + plan.ttl_s + LOOK_S


def watched_until(plan: Plan) -> float:
    """Return until when the programs have to run."""
    return watched_from(plan) + WATCHED_TTLS * plan.ttl_s


def check(plan: Plan, events: Sequence[Event], pieces: Iterable[str]) -> Verdict:
    """Check that each of the ``pieces`` of work has an event "advanced" while it is watched."""
    verdict = Verdict("work resumes")
    since = watched_from(plan)
    until = watched_until(plan)
    history = [event for event in events if event["what"] in ("advanced", "setback") and event["at"] <= until]
    for piece in pieces:
        verdict.checked += 1
        attempts = [event for event in history if event["work"] == piece]
        advances = [event for event in attempts if event["what"] == "advanced"]
        if not advances or advances[-1]["at"] < since:
            text = f"{piece} did not advance from {since:.3f} s to {until:.3f} s, although no fault was active"
            setbacks = [event for event in attempts if event["what"] == "setback"]
            verdict.add("stuck", text, *advances[-1:], *setbacks[-1:])
    return verdict
