"""A check that no client loses a lease in a simulated run without faults.

The other checks would not notice if lease renewal were broken. They only require that a client knows in
time that its lease has ended.
"""

from __future__ import annotations

from collections.abc import Sequence

from holdfast.lab.checkers import Verdict
from holdfast.lab.history import Event

from ..plan import Plan

TRIPS = 300
"""The shortest TTL at which a lease lost in a fault-free run counts as a bug, as a multiple of
the typical network delay.

Some simulated messages take a hundred times longer than usual. A few of those in a row can make a shorter lease
expire before it is renewed.

Leaders that step down as soon as a renewal is in doubt are never checked. One slow message can end their lease.
"""


ORDERED_TRIPS = 1000
"""The shortest TTL at which a lease lost in a fault-free run on several servers counts as a bug.

Like `TRIPS`, its counterpart for one server, it is a multiple of the typical network delay. It is higher because a
client has a single connection to each server, so one slow message delays all later ones. With three servers, two such
delays at once block a renewal. When the value was 300, that caused a false alarm in one of 20,000 runs.
"""

ENDS_EARLY = ("ends_when_unsure", "max_hold_s")
"""The options with which a holder asks for an early end of its lease."""


def is_fault_free(plan: Plan) -> bool:
    """Return whether clients should never lose a lease in the simulated run ``plan``.

    That is the case if the run has no faults, and its TTL is long enough to outlast slow messages.
    """
    return (
        plan.tame
        and not plan.faults
        and plan.least_ttl_s >= (TRIPS if plan.nodes == 1 else ORDERED_TRIPS) * plan.base_s
    )


def check(events: Sequence[Event]) -> Verdict:
    """Check the events of a simulated run without faults: each automatically renewed lease must
    last until it is released.

    The returned `Verdict` has a violation for each lease that was lost earlier.
    """
    verdict = Verdict("fault_free")
    owns: dict[str, Event] = {}
    for event in events:
        if event["what"] == "own" and event.get("renews", True) and not any(map(event.get, ENDS_EARLY)):
            owns[event["id"]] = event
        elif event["what"] == "lost" and (own := owns.pop(event["id"], None)) is not None:
            verdict.checked += 1
            if event["why"] != "released":
                verdict.add(
                    "lost",
                    f"{event['who']} lost {event['key']!r} ({event['why']}), though there were no faults",
                    own,
                    event,
                )
    return verdict
