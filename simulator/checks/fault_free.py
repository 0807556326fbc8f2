"""Checks that no client loses a lease without a fault to account for it.

The other checks would not notice if lease renewal were broken. They only require that a client knows in
time that its lease has ended.
"""

from collections.abc import Sequence

from holdfast.lab.checkers import Verdict
from holdfast.lab.history import Event

ENDS_EARLY = ("ends_when_unsure", "max_hold_s")
"""The options with which a holder asks for an early end of its lease."""


def check(events: Sequence[Event]) -> Verdict:
    """Check that each lease which is renewed automatically lasts until it is released."""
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
                    f"{event['who']} lost {event['key']!r} ({event['why']}), though no fault accounts for it",
                    own,
                    event,
                )
    return verdict
